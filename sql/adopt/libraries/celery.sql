-- Statements of the library `celery`. relay/adopt/library.py specifies each of them.

-- name: task
-- Extracts the name, eta and retries of the task in row j. String functions are used, because one invalid payload would make a
-- cast to json fail the whole statement. Likewise, the day is added to the first of its month, so that an invalid date raises no
-- error. An unreadable eta counts as now. The eta is also sent in the headers, so a worker still waits for it.
select coalesce(nullif(h.task, ''), 'unknown') as kind,
       case when h.eta ~ '^[1-9][0-9]{3}-(0[1-9]|1[0-2])-[0-3][0-9]T([01][0-9]|2[0-3])(:[0-5][0-9]){2}([.][0-9]{1,6})?[+-](0[0-9]|1[0-4]):[0-5][0-9]$'
            then overlay(h.eta placing '01' from 9)::timestamptz + (substr(h.eta, 9, 2)::integer - 1) * interval '24 h'
       end as run_at,
       case when h.retries = '0' then 0 when h.retries ~ '^[0-9]{1,9}$' then h.retries::integer else 0 end as attempts
  from (select split_part(split_part(j.payload, '"task": "', 2), '"', 1) as task,
               btrim(split_part(split_part(j.payload, '"eta": ', 2), ',', 1), '"') as eta,
               split_part(split_part(j.payload, '"retries": ', 2), ',', 1) as retries
        offset 0) h  -- extract each value only once
offset 0

-- name: waiting
-- The tasks that the mover may take. kombu sets a row's timestamp when it fetches the row, and never deletes rows. So the test
-- for a null timestamp keeps the index scan from reading every task that ever ran.
    from {jobs} j
    join {queues} q on q.id = j.queue_id
   cross join lateral ({task}) t
   where j.visible and j."timestamp" is null
     and (t.run_at is null or t.run_at <= now() or %(scheduled)s)
     and (%(queues)s::text[] is null or q.name = any (%(queues)s::text[]))
     and (%(kinds)s::text[] is null or t.kind like any (%(kinds)s::text[]))
     and j.id <> all (%(staying)s::text[]::bigint[])
     and (%(share)s = 100 or relay.bucket_of(null, j.id::text, null) < %(share)s)

-- name: take
-- Follows the rule of Channel._get (kombu 5.7: kombu/transport/sqlalchemy/__init__.py): takes visible rows by timestamp, then id.
-- kombu locks rows without "skip locked", so its workers wait while a batch holds the first rows.
  select j.id::text as id, q.name::text as queue, t.kind, j.payload as body, null::text as key, t.run_at, t.attempts,
         null::integer as max_attempts, null::integer as priority, null::text as headers
{waiting}
   order by j."timestamp", j.id
   limit %(limit)s
     for update of j skip locked

-- name: finish
-- Marks the tasks as fetched, as Channel._get does. The table does not record the completion of a task.
update {jobs} j set visible = false, "timestamp" = now() at time zone 'UTC', version = j.version operator(pg_catalog.+) 1
 where j.id operator(pg_catalog.=) any (%(ids)s::text[]::bigint[])

-- name: sample
select j.id::text as id, q.name::text as queue, t.kind, j.payload as body, null::text as key, t.run_at, t.attempts,
       null::integer as max_attempts, null::integer as priority, null::text as headers, null::float8 as age
  from {jobs} j
  join {queues} q on q.id = j.queue_id
 cross join lateral ({task}) t
 where j.visible and j."timestamp" is null
   and (%(queues)s::text[] is null or q.name = any (%(queues)s::text[]))
   and (%(kinds)s::text[] is null or t.kind like any (%(kinds)s::text[]))
 order by j."timestamp", j.id
 limit %(limit)s

-- name: inventory
-- The table records neither when a task was written, nor the result of a fetched one.
select t.kind, q.name::text as queue,
       count(*) filter (where t.run_at is null or t.run_at <= now()) as due,
       count(*) filter (where t.run_at > now()) as scheduled,
       max(t.run_at) filter (where t.run_at > now()) as furthest,
       count(*) filter (where t.attempts > 0) as retrying,
       0::bigint as failed,
       0::bigint as running,
       extract(epoch from now() - min(t.run_at) filter (where t.run_at <= now()))::float8 as oldest,
       null::bigint as recent
  from {jobs} j
  join {queues} q on q.id = j.queue_id
 cross join lateral ({task}) t
 where j.visible and j."timestamp" is null
   and (%(queues)s::text[] is null or q.name = any (%(queues)s::text[]))
   and (%(kinds)s::text[] is null or t.kind like any (%(kinds)s::text[]))
 group by t.kind, q.name

-- name: skipped
-- Counts visible rows with a timestamp, which `waiting` ignores. Only a manual update creates such a row.
select t.kind, q.name::text as queue, 'it was made visible again, but its timestamp is not null'::text as reason,
       count(*) as jobs, min(j.id)::text as example
  from {jobs} j
  join {queues} q on q.id = j.queue_id
 cross join lateral ({task}) t
 where j.visible and j."timestamp" is not null
   and (%(queues)s::text[] is null or q.name = any (%(queues)s::text[]))
   and (%(kinds)s::text[] is null or t.kind like any (%(kinds)s::text[]))
 group by 1, 2
