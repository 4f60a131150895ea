-- Finds obstacles that would fail a later step of a cut-over. Any role may run these statements.

-- name: no_table
-- Returns a row if the relation, or one of its partitions or children, is a view or a foreign table. The columns are the name of
-- the partition or child, and the relkind.
with recursive family (id, is_part) as (
  select c.oid, false
    from pg_class c join pg_namespace n on n.oid = c.relnamespace
   where n.nspname = %(schema)s and c.relname = %(table)s
   union all
  select i.inhrelid, true from pg_inherits i join family f on f.id = i.inhparent
)
select case when f.is_part then c.oid::regclass::text end, c.relkind::text
  from family f join pg_class c on c.oid = f.id
 where c.relkind in ('v', 'm', 'f')
 order by f.is_part, 1
 limit 1

-- name: role
-- Whether the connected role is a member of relay_worker, and whether it may lock the table's rows.
select coalesce(pg_has_role(to_regrole('relay_worker'), 'usage'), false), has_any_column_privilege(c.oid, 'update')
  from pg_class c join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = %(schema)s and c.relname = %(table)s
