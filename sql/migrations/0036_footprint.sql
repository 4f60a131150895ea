-- Half the pages for a backlog, and an idle relay whose cost does not grow with the application's tables.

-- Free space in a page helps only updates, and the usual message is inserted and deleted without one.
-- Existing pages stay as they are, and so does a fillfactor that an operator has chosen.
do $$
begin
  if exists (select from pg_class c where c.oid = 'relay.outbox'::regclass and 'fillfactor=45' = any(c.reloptions)) then
    alter table relay.outbox reset (fillfactor);
  end if;
end
$$;

-- As in 0004_upkeep.sql, but the schema's tables come from pg_depend. Each relay calls this every second, and pg_class has no index
-- by schema.
create or replace function relay.publications()
returns table (publication text, published oid, is_filtered boolean, columns smallint[])
language plpgsql stable set search_path = pg_catalog, pg_temp
as $$
declare
  v_tables oid[];
begin
  if not exists (select from pg_publication p where p.pubupdate or p.pubdelete) then
    return;
  end if;
  v_tables := array(select d.objid from pg_depend d
                     where d.refclassid = 'pg_namespace'::regclass and d.refobjid = 'relay'::regnamespace
                       and case when d.classid = 'pg_class'::regclass
                                then (select c.relkind = 'r' from pg_class c where c.oid = d.objid) end);
  if current_setting('server_version_num')::integer < 150000 then
    return query
      select p.pubname::text, c.oid, false, null::smallint[]
        from pg_publication p
       cross join unnest(v_tables) as c (oid)
       where (p.pubupdate or p.pubdelete)
         and (p.puballtables
              or exists (select from pg_publication_rel t where t.prpubid = p.oid and t.prrelid = c.oid));
  else
    return query
      select p.pubname::text, c.oid, t.prqual is not null, t.prattrs::smallint[]
        from pg_publication p
       cross join unnest(v_tables) as c (oid)
        left join pg_publication_rel t on t.prpubid = p.oid and t.prrelid = c.oid
       where (p.pubupdate or p.pubdelete)
         and (p.puballtables or t.oid is not null
              or exists (select from pg_publication_namespace n
                          where n.pnpubid = p.oid and n.pnnspid = 'relay'::regnamespace));
  end if;
end
$$;
