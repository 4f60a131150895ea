-- The lower bound of a mover's scans of a custom table. See relay/adopt/polling/scan_floor.py.

-- name: above
{column} >= %(floor)s::text::{type}

-- name: latest
-- The upper limit for the floor of a time column. It is slightly in the past, because a new row can carry the start time of its
-- transaction, which is earlier than the insert.
({now} - interval '2 seconds')

-- name: is_past
-- The floor never passes the present, so scheduled rows cannot lower it.
{column} <= {now}

-- name: raise
-- Returns the lowest value of any unfinished row, the new floor, the number of waiting rows read, whether a waiting row has a
-- null value, and the scan's duration in seconds. The last column lists the transactions that may still commit a lower value,
-- because they hold a write lock on the table, a partition or a sequence.
with recursive began as materialized (
  select clock_timestamp() as at
), waiting as materialized (
  -- Any other order than the mover's might make the planner read the whole table through its primary key.
  select {column} as value from {jobs} t
   where {waiting} and {above_floor} and {is_past}
     and (%(queues)s::text[] is null or {queue} = any (%(queues)s::text[]))
     and (%(kinds)s::text[] is null or {kind} like any (%(kinds)s::text[]))
   order by {order} limit %(limit)s
), running as materialized (
  select {column} as value from {jobs} t where {has_keys} and {running} and {above_floor}
), scanned as materialized (
  select least((select min(value) from waiting), (select min(value) from running), {latest}) as first,
         (select count(*) from waiting) as rows,
         {is_nullable} and exists (select from {jobs} t where {waiting} and {column} is null) as has_null,
         date_part('epoch', clock_timestamp() - began.at) as seconds
    from began
), family (relid) as (
  select %(table)s::text::regclass::oid
  union
  select i.inhrelid from family f join pg_inherits i on i.inhparent = f.relid
)
select s.first::text, case when %(horizon)s::text is not null then least(s.first, %(horizon)s::text::{type})::text end,
       s.rows, s.has_null, s.seconds,
       array(select l.virtualtransaction from pg_locks l
              where l.locktype = 'relation' and l.mode = 'RowExclusiveLock' and l.pid is distinct from pg_backend_pid()
                and l.database = (select d.oid from pg_database d where d.datname = current_database())
                and l.relation = any (array(
                      select relid from family
                       union all
                      select d.objid from pg_depend d
                       where d.refclassid = 'pg_class'::regclass and d.refobjid = %(table)s::text::regclass
                         and d.classid = 'pg_class'::regclass
                       union all
                      select d.refobjid from pg_attrdef a
                        join pg_depend d on d.classid = 'pg_attrdef'::regclass and d.objid = a.oid
                       where a.adrelid = %(table)s::text::regclass and d.refclassid = 'pg_class'::regclass)))
  from scanned s
