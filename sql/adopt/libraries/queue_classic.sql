-- Statements of the library `queue_classic`. relay/adopt/library.py specifies each of them.

-- name: attempts
coalesce(substring({data} ->> 'executions' from '^\d{{1,9}}$')::integer, 0)

-- name: body
(case when j.method = {wrapper} then {data} else j.args end)::text

-- name: kind
coalesce({data} ->> 'job_class', j.method)

-- name: version
-- The table records no version: it is inferred from its columns.
select {version}::text

-- name: take
-- Takes the jobs that a worker would lock (`lock` in lib/queue_classic/queue.rb of queue_classic 4.0). The library specifies no
-- order, so this uses the order of its index.
select j.id::text as id, j.q_name as queue, {kind} as kind, {body} as body, null::text as key, j.scheduled_at as run_at,
       {attempts} as attempts, null::integer as max_attempts, null::integer as priority, null::text as headers
  from (select j.*
          from {jobs} j
         where j.locked_at is null and {is_due} and {ordinary}
           and (%(queues)s::text[] is null or j.q_name = any (%(queues)s::text[]))
           and (%(kinds)s::text[] is null or {kind} like any (%(kinds)s::text[]))
           and j.id <> all (%(staying)s::text[]::bigint[])
           and (%(share)s = 100 or relay.bucket_of(null, j.id::text, null) < %(share)s)
         order by j.scheduled_at, j.id
         limit %(limit)s
           for update of j skip locked) j
 order by j.scheduled_at, j.id

-- name: finish
-- Does what a worker does after a success: lib/queue_classic/worker.rb, `handle_success`.
delete from {jobs} where id = any (%(ids)s::text[]::bigint[])

-- name: sample
select j.id::text as id, j.q_name as queue, {kind} as kind, {body} as body, null::text as key, j.scheduled_at as run_at,
       {attempts} as attempts, null::integer as max_attempts, null::integer as priority, null::text as headers,
       extract(epoch from now() - j.created_at)::float8 as age
  from {jobs} j
 where j.locked_at is null and {ordinary}
   and (%(queues)s::text[] is null or j.q_name = any (%(queues)s::text[]))
   and (%(kinds)s::text[] is null or {kind} like any (%(kinds)s::text[]))
 order by j.id
 limit %(limit)s

-- name: inventory
-- A job that failed keeps its lock, so it looks like one that runs. Once its worker's session is gone, `skipped` counts it.
select k.kind, j.q_name as queue,
       count(*) filter (where k.waits and j.scheduled_at <= now()) as due,
       count(*) filter (where k.waits and j.scheduled_at > now()) as scheduled,
       max(j.scheduled_at) filter (where k.waits and j.scheduled_at > now()) as furthest,
       count(*) filter (where k.waits and {attempts} > 0) as retrying,
       0::bigint as failed,
       count(*) filter (where j.locked_at is not null and j.locked_by in (select a.pid from pg_stat_activity a)) as running,
       extract(epoch from now() - min(j.scheduled_at) filter (where k.waits and j.scheduled_at <= now()))::float8 as oldest,
       null::bigint as recent
  from {jobs} j
 cross join lateral (select {kind} as kind, j.locked_at is null and {ordinary} as waits) k
 where (%(queues)s::text[] is null or j.q_name = any (%(queues)s::text[]))
   and (%(kinds)s::text[] is null or k.kind like any (%(kinds)s::text[]))
 group by k.kind, j.q_name

-- name: skipped
-- Locks never expire. A starting worker frees the jobs of sessions that are gone; until then nobody runs them.
select {kind} as kind, j.q_name as queue,
       coalesce({reason}, 'it failed or its worker died; QC.unlock_jobs_of_dead_workers frees it') as reason,
       count(*) as jobs, min(j.id)::text as example
  from {jobs} j
 where ({ordinary} is not true
        or j.locked_at is not null and (j.locked_by in (select a.pid from pg_stat_activity a)) is not true)
   and (%(queues)s::text[] is null or j.q_name = any (%(queues)s::text[]))
   and (%(kinds)s::text[] is null or {kind} like any (%(kinds)s::text[]))
 group by 1, 2, 3

-- name: workers
-- Lists only sessions that hold a job, as workers do not register.
select distinct 'session ' || j.locked_by as name, 0::float8 as seconds
  from {jobs} j
  join pg_stat_activity a on a.pid = j.locked_by
 where j.locked_at is not null
