-- Finds rows by id at a cost that does not depend on their table's statistics.
--
-- A queue is often analyzed while it is empty. All indexes then look equally cheap, and the planner may search the whole of an
-- index such as (run_at, id) for each id. A relay's sessions avoid sorting, so ordering by id leaves only the index on the id.
-- The planner ignores that order for "id = x", so a single id is written as a range. An update or a delete has no order, and
-- therefore finds its rows by ctid.

-- name: same_id
j.id between f.id and f.id order by j.id

-- name: among_ids
-- The condition that job j is in `ids`. The jobs must be locked, because a concurrent update would change their ctid.
(j.tableoid, j.ctid) in (select k.tableoid, k.ctid from {jobs} k where k.id = any (%(ids)s::text[]::bigint[]) order by k.id)

-- name: among_table_ids
-- Like `among_ids`, for a custom table without partitions. `column` is the last of its id, and `prefix` compares the others.
t.ctid operator(pg_catalog.=) any (array(
  select (select t.ctid from {jobs} t
           where {prefix} and {column} operator(pg_catalog.>=) {value} and {column} operator(pg_catalog.<=) {value}
           order by {column})
    from pg_catalog.unnest({ids}::{type}[]) given (key)))
