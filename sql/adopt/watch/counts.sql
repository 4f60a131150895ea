-- The native table with its partitions or children, how many of their rows anybody has updated or deleted, and how many
-- inserted. Any role may read that.
with recursive family (relid) as (
  select c.oid from pg_class c join pg_namespace n on n.oid = c.relnamespace
   where n.nspname = %(schema)s and c.relname = %(table)s
  union
  select i.inhrelid from family f join pg_inherits i on i.inhparent = f.relid
)
select coalesce(array_agg(relid), '{}') as relations,
       coalesce(sum(pg_stat_get_tuples_updated(relid) + pg_stat_get_tuples_deleted(relid)), 0)::bigint as changes,
       sum(pg_stat_get_tuples_inserted(relid))::bigint as inserts
  from family
