-- Takes the table locks of a later write. See relay/adopt/libraries/table_locks.py.

-- name: of_statement
-- Planning a statement locks its tables and their partitions. It fires no trigger, and needs only that statement's privileges.
explain (costs off)
{write}

-- name: of_table
-- Preparing a statement locks its table, but no partition. It fires no trigger, and needs no privilege on the table.
prepare {name} as delete from {table};
deallocate {name}

-- name: is_partitioned_by_id
select exists (select from pg_partitioned_table p
                 join pg_attribute a on a.attrelid = p.partrelid and a.attnum = any (p.partattrs)
                 join pg_class c on c.oid = pg_partition_root(p.partrelid)
                 join pg_namespace n on n.oid = c.relnamespace
                where n.nspname = %(schema)s and c.relname = %(table)s and array[a.attname] = %(id_columns)s::name[])

-- name: any_update
-- The column's default would need the privileges on its functions.
update {table} t set {column} = t.{column}

-- name: brief_wait
-- Much less than deadlock_timeout, whose default is one second.
select set_config('lock_timeout', '200ms', true)

-- name: set_zone
select set_config('TimeZone', %(zone)s, true)
