-- Statements of the library `django_tasks_db`. relay/adopt/library.py specifies each of them.

-- name: is_immediate
-- Whether task j has no run_after. The library then stores 1 January 9999, which is in the project's time zone if USE_TZ is off.
(j.run_after between '9998-12-31 00:00+00' and '9999-01-02 00:00+00')

-- name: attempts
-- Each claim of task j adds an entry to worker_ids. A task runs again only if it was reset to READY.
case when jsonb_typeof(j.worker_ids) = 'array' then jsonb_array_length(j.worker_ids) else 0 end

-- name: job
-- The columns of TAKEN for task j. The body is the payload that relay/write/django_tasks.py describes.
j.id::text as id, j.queue_name::text as queue, j.task_path as kind,
jsonb_build_object(
  'args', j.args_kwargs -> 'args', 'kwargs', j.args_kwargs -> 'kwargs',
  'task', jsonb_build_object('id', j.id, 'backend', j.backend_name, 'queue_name', j.queue_name, 'priority', j.priority,
                             'run_after', case when not {is_immediate} then j.run_after end, 'enqueued_at', j.enqueued_at)
)::text as body,
null::text as key, case when not {is_immediate} then j.run_after end as run_at, {attempts} as attempts,
null::integer as max_attempts, j.priority, null::text as headers

-- name: is_wanted
(%(queues)s::text[] is null or j.queue_name = any (%(queues)s::text[]))
and (%(kinds)s::text[] is null or j.task_path like any (%(kinds)s::text[]))

-- name: take
-- Follows the rule of db_worker (django_tasks_db/models.py of 0.13: `ready`, `get_locked` and the model's ordering).
  select {job}
    from {jobs} j
   where j.status = 'READY'
     and ({is_immediate} or {is_due})
     and {is_wanted}
     and j.id <> all (%(staying)s::text[]::uuid[])
     and (%(share)s = 100 or relay.bucket_of(null, j.id::text, null) < %(share)s)
   order by j.priority desc, j.run_after, j.enqueued_at
   limit %(limit)s
     for update of j skip locked

-- name: finish
-- Leaves the row as a worker does after a task that returned None.
update {jobs} j
   set status = 'SUCCESSFUL', started_at = pg_catalog.now(), finished_at = pg_catalog.now(), return_value = null,
       exception_class_path = '', traceback = '',
       worker_ids = j.worker_ids operator(pg_catalog.||) '["outbox-relay"]'::pg_catalog.jsonb
 where j.id operator(pg_catalog.=) any (%(ids)s::text[]::uuid[])

-- name: sample
select {job}, extract(epoch from now() - j.enqueued_at)::float8 as age
  from {jobs} j
 where j.status = 'READY' and {is_wanted}
 order by j.priority desc, j.run_after, j.enqueued_at
 limit %(limit)s

-- name: inventory
select j.task_path as kind, j.queue_name::text as queue,
       count(*) filter (where j.status = 'READY' and t.due_at <= now()) as due,
       count(*) filter (where j.status = 'READY' and t.due_at > now()) as scheduled,
       max(t.due_at) filter (where j.status = 'READY' and t.due_at > now()) as furthest,
       count(*) filter (where j.status = 'READY' and {attempts} > 0) as retrying,
       count(*) filter (where j.status = 'FAILED') as failed,
       count(*) filter (where j.status = 'RUNNING') as running,
       extract(epoch from now() - min(t.due_at) filter (where j.status = 'READY' and t.due_at <= now()))::float8 as oldest,
       count(*) filter (where j.enqueued_at > now() - interval '1 hour') as recent
  from {jobs} j
 -- enqueued_at is from the application's clock, which may be ahead.
 cross join lateral (select case when {is_immediate} then least(j.enqueued_at, now()) else j.run_after end) t (due_at)
 where {is_wanted}
 group by j.task_path, j.queue_name
