-- The native table with its partitions, and how many of their rows anybody has updated or deleted. Any role may read that.
select array_agg(t.relid::oid) as relations,
       sum(pg_stat_get_tuples_updated(t.relid) + pg_stat_get_tuples_deleted(t.relid))::bigint as changes
  from pg_class c
  join pg_namespace n on n.oid = c.relnamespace
 cross join lateral (select c.oid as relid union select relid from pg_partition_tree(c.oid)) t
 where n.nspname = %(schema)s and c.relname = %(table)s
having count(*) > 0
