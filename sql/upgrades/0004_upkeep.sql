-- Tables can be published for logical replication.

drop index relay.claims_by_token;
alter table relay.claims add constraint claims_by_token primary key (token);

alter table relay.stuck_keys alter column key_digest drop expression;

-- The functions are installed here.

create trigger digest before insert or update of key on relay.stuck_keys
  for each row execute function relay.digest_key();

create view relay.identities as
  select c.relname::text as name,
         c.relreplident = 'f' as is_full,
         coalesce(published.needs_full, false) and c.relreplident <> 'i' as needs_full,
         published.by as published_by,
         published.refused_by
    from pg_catalog.pg_class c
    left join pg_catalog.pg_index key on key.indrelid = c.oid and key.indisprimary
   cross join lateral (
         select pg_catalog.string_agg(p.publication, ', ' order by p.publication) as by,
                pg_catalog.bool_or(key.indexrelid is null or p.is_filtered) as needs_full,
                -- No identity helps where the columns of the table, or of its key, are not all published.
                pg_catalog.string_agg(p.publication, ', ' order by p.publication) filter (
                  where p.columns is not null
                    and not coalesce(not p.is_filtered
                                     and key.indkey::pg_catalog.int2[] operator(pg_catalog.<@) p.columns, false)) as refused_by
           from relay.publications() p
          where p.published = c.oid) published
   where c.relnamespace = 'relay'::pg_catalog.regnamespace and c.relkind = 'r';
comment on view relay.identities is 'Which tables of the schema are published, and what identity their rows have.';
comment on column relay.identities.name is 'Table.';
comment on column relay.identities.is_full is 'True: every update and delete writes the whole old row to WAL.';
comment on column relay.identities.needs_full is 'True: without that PostgreSQL would refuse updates and deletes.';
comment on column relay.identities.published_by is 'Publications that pass on its updates or deletes; null = none.';
comment on column relay.identities.refused_by is
  'Publications whose list of columns makes PostgreSQL refuse updates and deletes; null = none.';

alter table relay.outbox replica identity default;
do $$
begin
  while relay.set_identities() loop
  end loop;
end
$$;
