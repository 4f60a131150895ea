-- Checks the settings of a custom table against the database. These statements write nothing.

-- name: type
-- Finds an expression's type without evaluating it, and without any privilege on the table. Repeating the expression in `where`
-- rejects aggregates and set-returning functions.
select {value} from (select (null::{jobs}).* offset 0) t where ({value}) is null limit 0

-- name: type_name
select format_type(%(oid)s, null)

-- name: valid
select from (select (null::{jobs}).* offset 0) t where {value} limit 0

-- name: assignable
-- `coalesce` converts a constant to the column's type as an insert would, but needs no privilege on the table.
coalesce({column}, {value}) is null

-- name: shared_id
-- Returns an id that a waiting job shares with another row. Only a sample of the waiting jobs is checked.
select min({id})
  from {jobs} t
 where ({id_values}) in (select {id_values} from {jobs} t where {waiting} limit 10000)
 group by {id_values}
having count(*) > 1
 limit 1

-- name: shared_message_id
select min(j.id)
  from (select {id} as id, {message_id} as message_id from {jobs} t where {waiting} limit 10000) j
 where j.message_id is not null
 group by j.message_id
having count(*) > 1
 limit 1

-- name: changed
-- The first waiting jobs with new values in some columns. If `any_row` is true and no job waits, a row of nulls stands in.
(select {columns}
   from (select) one left join (select t.*, true as relay_waits from {jobs} t where {waiting} limit 100) t on true
  where t.relay_waits or {any_row})

-- name: new_column
{value} as {column}

-- name: typed
coalesce(case when false then {column} end, {value})

-- name: always_false
select bool_and(({value}) is false) from {changed} t

-- name: always_true
select bool_and(({value}) is true) from {changed} t

-- name: lacks_identity
-- The table or one of its partitions, if a publication keeps the relay from updating or deleting its rows.
select c.oid::regclass::text, p.pubname::text
  from pg_class r
  join pg_namespace n on n.oid = r.relnamespace
  join pg_class c on c.oid = any (r.oid || array(select relid::oid from pg_partition_tree(r.oid)))
 cross join lateral (select p.pubname from pg_publication p
                      where c.relkind = 'r' and c.relreplident <> 'f' and pg_get_replica_identity_index(c.oid) is null
                        and case when %(deletes)s then p.pubdelete else p.pubupdate end
                        and exists (select from pg_get_publication_tables(p.pubname::text) t where t.relid in (c.oid, r.oid))
                      limit 1) p
 where n.nspname = %(schema)s and r.relname = %(table)s
 limit 1
