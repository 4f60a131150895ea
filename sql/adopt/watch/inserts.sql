-- Who inserts and is gone at once is seen by no look at sessions, but the server counts inserts.
with counted as (
  select sum(pg_stat_get_tuples_inserted(t.relid))::bigint as inserts
    from pg_class c
    join pg_namespace n on n.oid = c.relnamespace
   cross join lateral (select c.oid as relid union select relid from pg_partition_tree(c.oid)) t
   where n.nspname = %(schema)s and c.relname = %(table)s
)
update relay.cutovers c
   set inserts = counted.inserts,
       inserted_at = case when counted.inserts > c.inserts then clock_timestamp() else c.inserted_at end
  from counted
 where c.adoption = %(adoption)s and c.inserts is distinct from counted.inserts
