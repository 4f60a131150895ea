-- What a later step of a cut-over would fail on. Any role may read this.

-- name: no_table
-- The kind of a relation that is no table, or else the name and the kind of such a partition or child.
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
