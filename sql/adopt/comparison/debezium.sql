-- `relay compare --switch-steps`. It runs only the first four statements, which read the catalog. It prints the others.

-- name: table
-- Returns the table's name, the oids of the table and its partitions, any obstacle to the switch, whether a replication slot is
-- free, and the inserting roles that lack relay_writer.
select format('%%I.%%I', n.nspname, c.relname),
       array(select c.oid union select p.relid::oid from pg_partition_tree(c.oid) p),
       case when c.relispartition then format('it is a partition; name the whole table, %%s', pg_partition_root(c.oid))
            when c.relkind = 'r' and exists (select from pg_inherits i where c.oid in (i.inhparent, i.inhrelid))
            then 'it uses inheritance, and child tables do not inherit triggers; check which tables receive the rows'
            when exists (select from pg_trigger g join pg_proc f on f.oid = g.tgfoid
                          where g.tgrelid = c.oid and f.pronamespace = to_regnamespace('relay')
                            and f.proname in ('accept_debezium', 'capture'))
            then 'it already has the trigger; continue with the steps that you saved, or drop a trigger that was only for --pending'
       end,
       (select count(*) from pg_replication_slots) < current_setting('max_replication_slots')::integer,
       array(select quote_ident(r.rolname) from pg_roles r
              where not r.rolsuper and r.rolname !~ '^pg_' and has_any_column_privilege(r.oid, c.oid, 'insert')
                and pg_has_role(r.oid, to_regrole('relay_writer'), 'usage') is not true
              order by 1)
  from pg_class c join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = %(schema)s and c.relname = %(table)s

-- name: slots
-- The catalog does not link slots to publications, so the names are parsed from the command of the connected reader. Seeing that
-- command needs pg_read_all_stats.
select s.slot_name::text, s.plugin::text, substring(a.query from 'publication_names"? ''([a-z0-9_", ]+)''[,)]')
  from pg_replication_slots s left join pg_stat_activity a on a.pid = s.active_pid
 where s.database = current_database() and s.slot_type = 'logical'
 order by 1

-- name: publications
-- The publications that publish inserts into the table or one of its partitions.
select p.pubname::text,
       concat_ws(', ', 'insert', case when p.pubupdate then 'update' end, case when p.pubdelete then 'delete' end,
                 case when p.pubtruncate then 'truncate' end),
       p.pubviaroot,
       -- PostgreSQL 14 has no publications of schemas, and so no such catalog.
       p.puballtables or exists (select from pg_depend d
                                  where d.refclassid = 'pg_publication'::regclass and d.refobjid = p.oid
                                    and d.classid = to_regclass('pg_catalog.pg_publication_namespace'))
  from pg_publication p
 where p.pubinsert and exists (select from pg_get_publication_tables(p.pubname::text) t where t.relid = any (%(oids)s::oid[]))
 order by 1

-- name: members
-- A publication's tables outside the schema relay. A partitioned table stands for its partitions, unless the publication lists
-- them individually.
with listed_tables as (
  select r.prrelid as relid, coalesce(to_jsonb(r) ->> 'prqual', to_jsonb(r) ->> 'prattrs') is not null as is_filtered
    from pg_publication_rel r join pg_publication p on p.oid = r.prpubid
   where p.pubname = %(publication)s::name
), members as (
  table listed_tables
   union
  select coalesce(pg_partition_root(t.relid)::oid, t.relid), false
    from pg_get_publication_tables(%(publication)s::text) t
   where not exists (select from listed_tables l where l.relid = t.relid or l.relid in (select pg_partition_ancestors(t.relid)))
)
select format('%%I.%%I', n.nspname, c.relname), c.oid = any (%(oids)s::oid[]), m.is_filtered
  from members m join pg_class c on c.oid = m.relid join pg_namespace n on n.oid = c.relnamespace
 where n.nspname <> 'relay'
 order by 1

-- name: copy_publication
begin;
set local lock_timeout = '2s';
create publication {publication} for table {members}
  with (publish = {actions}, publish_via_partition_root = {via_root});
commit;
-- The next step uses this later transaction as its marker.
comment on publication {publication} is 'Read by the outbox connector only';

-- name: is_copy_usable
select age(s.catalog_xmin) < age(d.xmin) as is_usable
  from pg_replication_slots s, pg_publication p
  join pg_description d on d.objoid = p.oid and d.classoid = p.tableoid
 where s.slot_name = {slot} and p.pubname = {publication_name};

-- name: switch
begin;
set local lock_timeout = '1s';
create trigger relay after insert on {table} for each row execute function relay.accept_debezium({arguments});
alter publication {publication} drop table {published};
commit;

-- name: count_unsent
select pg_copy_logical_replication_slot({slot}, 'relay_unsent_' || pg_backend_pid(), true);
-- An insert message begins with the letter I and the oid of its table.
select count(*) as unsent
  from pg_logical_slot_peek_binary_changes('relay_unsent_' || pg_backend_pid(), null, null,
                                           'proto_version', '1', 'publication_names', quote_ident({publication_name}))
 where substring(data for 5) in (select 'I'::bytea || oidsend({table_name}::regclass)
                                  union select 'I'::bytea || oidsend(relid) from pg_partition_tree({table_name}));
select pg_drop_replication_slot('relay_unsent_' || pg_backend_pid());

-- name: drop_slot
select pg_drop_replication_slot({slot});

-- name: drop_original
drop publication {original};

-- name: roll_back
begin;
set local lock_timeout = '1s';
-- Dropping a trigger locks partitions before their parent, which could deadlock with a writer.
lock table {table};
drop trigger relay on {table};
alter publication {publication} add table {table};
commit;
