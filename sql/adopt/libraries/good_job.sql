-- Statements of the library `good_job`. relay/adopt/library.py specifies each of them.

-- name: attempts
coalesce({executions_count}, substring(j.serialized_params ->> 'executions' from '^\d{{1,9}}$')::integer, 0)

-- name: body
(j.serialized_params
 || case when j.concurrency_key is null then '{{}}' else jsonb_build_object('good_job_concurrency_key', j.concurrency_key) end
 || case when {labels} is null then '{{}}' else jsonb_build_object('good_job_labels', {labels}) end)::text

-- name: held
-- Whether a process may be running job j, even though no advisory lock is held. Lock types 1 and 2 claim a job through
-- `locked_by_id`. With the other type, a restart or failover of PostgreSQL releases the advisory lock while the job keeps
-- running. Up to GoodJob 4.1, the process then considers itself dead, clears `locked_by_id` and deletes its process row. So a
-- started job without `locked_by_id` may belong to any process.
(({locked_by_id} is not null or j.performed_at is not null)
 and ({locked_by_id} is not null and coalesce({lock_type}, 0) <> 0
      or {locked_by_id} is null and j.performed_at > now() {zone_performed_at} - interval '5 minutes'
      or exists (select from {processes} p
                  where p.id = coalesce({locked_by_id}, p.id)
                    and p.updated_at > now() {zone_processes_updated_at} - interval '5 minutes')))

-- name: kind
coalesce({job_class}, j.serialized_params ->> 'job_class')

-- name: paused
exists (select from {settings} s
         where s.key = 'pauses'
           and (s.value -> 'queues' ? j.queue_name or s.value -> 'job_classes' ? {job_class} or s.value -> 'labels' ?| {labels}))

-- name: version
-- The tables record no version: it is inferred from their columns.
select {version}::text

-- name: take
-- Takes the jobs that GoodJob would claim. See `perform_with_advisory_lock`, `with_skip_locked_claim`, `with_hybrid_lock_claim`
-- and `exclude_paused` in app/models/good_job/job.rb and job/lockable.rb of good_job 4.19.
-- This statement also takes GoodJob's advisory lock on each job until the transaction ends. The lock's hash function is
-- configurable, so both functions that need no extension are used. GoodJob 3 locks `active_job_id`, which can differ from the
-- row's id, so that is locked too.
with locked as materialized (
  select c.id
    from (select j.id, coalesce(j.active_job_id, j.id) as active_job_id
            from {jobs} j
           where j.finished_at is null and (j.scheduled_at is null or {is_due}) and {ordinary} and not {paused} and not {held}
             and (%(queues)s::text[] is null or j.queue_name = any (%(queues)s::text[]))
             and (%(kinds)s::text[] is null or {kind} like any (%(kinds)s::text[]))
             and j.id <> all (%(staying)s::text[]::uuid[])
             and (%(share)s = 100 or relay.bucket_of(null, j.id::text, null) < %(share)s)
           order by j.priority {direction} nulls last, j.created_at
           limit %(limit)s + %(spare)s) c  -- other sessions may have locked the first rows
   where pg_try_advisory_xact_lock(('x' || left(md5(%(table)s::text || '-' || c.id::text), 16))::bit(64)::bigint)
     and pg_try_advisory_xact_lock(('x' || left(md5(%(table)s::text || '-' || c.active_job_id::text), 16))::bit(64)::bigint)
     and pg_try_advisory_xact_lock(hashtext(%(table)s::text || '-' || c.id::text)::bigint)
   limit %(limit)s
)
select j.id::text as id, j.queue_name as queue, {kind} as kind, {body} as body, null::text as key,
       j.scheduled_at {zone_scheduled_at} as run_at, {attempts} as attempts, null::integer as max_attempts, j.priority,
       null::text as headers
  from locked l
 -- Look up each job separately. With a plain join, the planner might scan the whole backlog to avoid a sort.
 cross join lateral (select j.* from {jobs} j where j.id = l.id offset 0 for update skip locked) j
 where j.finished_at is null and (j.scheduled_at is null or {is_due}) and not {held}
 order by j.priority {direction} nulls last, j.created_at

-- name: finish
-- Finishes like a job that succeeded, and whose record is preserved: `perform` in app/models/good_job/job.rb.
update {jobs} set {success} where id = any (%(ids)s::text[]::uuid[])

-- name: delete
-- Deletes the jobs, as GoodJob does after a success without `preserve_job_records`. A cron job is marked as finished instead,
-- because its row keeps cron from enqueueing it twice. GoodJob 3 may have a row for each earlier attempt, and those rows are
-- deleted too.
with earlier as (
  delete from {jobs} e using {jobs} j
   where j.id = any (%(ids)s::text[]::uuid[]) and j.cron_key is null
     and e.active_job_id = j.active_job_id and e.finished_at is not null
), gone as (
  delete from {jobs} where id = any (%(ids)s::text[]::uuid[]) and cron_key is null returning id
), kept as (
  update {jobs} set {success}
   where id = any (%(ids)s::text[]::uuid[]) and cron_key is not null and finished_at is null
  returning id
)
select id from gone union all select id from kept

-- name: delete_executions
-- The executions of the jobs that `delete` deletes.
delete from {executions} e using {jobs} j
 where j.id = any (%(ids)s::text[]::uuid[]) and j.cron_key is null and e.active_job_id = j.id

-- name: execution
-- Inserts the execution record that GoodJob's dashboard lists (`perform` in app/models/good_job/job.rb). In GoodJob 3, a job row
-- without `job_class` serves as its own execution record.
insert into {executions} (active_job_id, job_class, queue_name, serialized_params, scheduled_at, finished_at, created_at,
                          updated_at {duration_column})
select j.id, {job_class}, j.queue_name, j.serialized_params, j.scheduled_at {zone_scheduled_at} {zone_executions_scheduled_at},
       now() {zone_executions_finished_at}, now() {zone_executions_created_at}, now() {zone_executions_updated_at} {duration}
  from {jobs} j
 where j.id = any (%(ids)s::text[]::uuid[]) and {job_class} is not null

-- name: success
finished_at = now() {zone_finished_at}, performed_at = now() {zone_performed_at}, updated_at = now() {zone_updated_at}, {changes}

-- name: sample
-- No index has this order. The columns are computed after the limit, to avoid computing them for every sorted row.
select j.id::text as id, j.queue_name as queue, {kind} as kind, {body} as body, null::text as key,
       j.scheduled_at {zone_scheduled_at} as run_at, {attempts} as attempts,
       null::integer as max_attempts, j.priority, null::text as headers,
       extract(epoch from now() - j.created_at {zone_created_at})::float8 as age
  from (select j.*
          from {jobs} j
         where j.finished_at is null and j.performed_at is null and {ordinary}
           and (%(queues)s::text[] is null or j.queue_name = any (%(queues)s::text[]))
           and (%(kinds)s::text[] is null or {kind} like any (%(kinds)s::text[]))
         order by j.created_at
         limit %(limit)s) j

-- name: inventory
-- The states follow the scopes in app/models/good_job/job.rb. A running job has `performed_at` but no `finished_at`.
select k.kind, j.queue_name as queue,
       count(*) filter (where k.waits and k.run_at <= now()) as due,
       count(*) filter (where k.waits and k.run_at > now()) as scheduled,
       max(k.run_at) filter (where k.waits and k.run_at > now()) as furthest,
       count(*) filter (where k.waits and {attempts} > 0) as retrying,
       count(*) filter (where j.finished_at is not null and j.error is not null) as failed,
       count(*) filter (where j.finished_at is null and j.performed_at is not null) as running,
       extract(epoch from now() - min(k.run_at) filter (where k.waits and k.run_at <= now()))::float8 as oldest,
       count(*) filter (where j.created_at > now() {zone_created_at} - interval '1 hour') as recent
  from {jobs} j
 cross join lateral (
   select {kind} as kind, j.finished_at is null and j.performed_at is null and {ordinary} as waits,
          coalesce(j.scheduled_at {zone_scheduled_at}, least(j.created_at {zone_created_at}, now())) as run_at
 ) k
 where (j.finished_at is null or j.error is not null and {retried_good_job_id} is null)
   and (%(queues)s::text[] is null or j.queue_name = any (%(queues)s::text[]))
   and (%(kinds)s::text[] is null or {kind} like any (%(kinds)s::text[]))
 group by k.kind, j.queue_name

-- name: skipped
select {kind} as kind, j.queue_name as queue, {reason} as reason, count(*) as jobs, min(j.id::text) as example
  from {jobs} j
 where j.finished_at is null and {ordinary} is not true
   and (%(queues)s::text[] is null or j.queue_name = any (%(queues)s::text[]))
   and (%(kinds)s::text[] is null or {kind} like any (%(kinds)s::text[]))
 group by 1, 2, 3

-- name: history
select {kind} as kind, j.queue_name as queue, {reason} as reason, count(*) as jobs, min(j.id::text) as example
  from (select * from {jobs} where finished_at is not null order by finished_at desc limit %(limit)s) j
 where (%(queues)s::text[] is null or j.queue_name = any (%(queues)s::text[]))
   and (%(kinds)s::text[] is null or {kind} like any (%(kinds)s::text[]))
 group by 1, 2, 3

-- name: workers
-- A process whose record is older than EXPIRED_INTERVAL counts as dead: app/models/good_job/process.rb.
select coalesce(p.state ->> 'hostname' || ' pid ' || (p.state ->> 'pid'), p.id::text) as name,
       extract(epoch from now() - p.updated_at {zone_processes_updated_at})::float8 as seconds
  from {processes} p
 where p.updated_at > now() {zone_processes_updated_at} - interval '5 minutes'
