-- Statements of the library `pgqueuer`. relay/adopt/library.py specifies each of them.

-- name: reason
-- The reason why queued job j is always skipped, or null. In PgQueuer 2, a job that was cancelled while it ran can be queued for a retry.
case when j.cancel_requested is not null then 'it is cancelled' end

-- name: take
-- Follows the rule of PgQueuer's dequeue (pgqueuer/adapters/persistence/dequeue.py, 2.5): takes queued jobs that are due, by priority,
-- time and id. Concurrency limits apply only in the workers. The jobs of dead workers are left to other workers.
-- PgQueuer's index is sorted only within an entrypoint. To avoid sorting the backlog, this merges the first jobs of each entrypoint.
-- The selected jobs are then locked and checked again, because a worker may have claimed them meanwhile.
with recursive lanes(entrypoint) as (
  (select j.entrypoint from {jobs} j where j.status = 'queued' order by j.entrypoint limit 1)
  union all
  select n.entrypoint
    from lanes l
   cross join lateral (select j.entrypoint from {jobs} j where j.status = 'queued' and j.entrypoint > l.entrypoint
                        order by j.entrypoint limit 1) n
), candidates as materialized (
  select c.id
    from lanes l
   cross join lateral (
     select j.id, j.priority, j.execute_after
       from {jobs} j
      where j.status = 'queued' and j.entrypoint = l.entrypoint
        and {reason} is null
        and {is_due}
        and j.id <> all (%(staying)s::text[]::bigint[])
        and (%(share)s = 100 or relay.bucket_of(null, j.id::text, null) < %(share)s)
      order by j.priority desc, j.execute_after, j.id
      limit %(limit)s + %(spare)s  -- other sessions may have locked the first rows
   ) c
   where %(queues)s::text[] is null
     and (%(kinds)s::text[] is null or l.entrypoint like any (%(kinds)s::text[]))
   order by c.priority desc, c.execute_after, c.id
)
select j.id::text as id, null::text as queue, j.entrypoint as kind, coalesce(j.payload, '') as body, null::text as key,
       j.execute_after as run_at, j.attempts, null::integer as max_attempts, j.priority, j.headers::text as headers
  from candidates f
 cross join lateral (select j.* from {jobs} j where {adopt/libraries/lookups/same_id} offset 0 for update skip locked) j
 where j.status = 'queued'
   and {reason} is null
   and {is_due}
 limit %(limit)s

-- name: take_1
-- Follows the rule of PgQueuer's dequeue (pgqueuer/adapters/persistence/qb.py, 1.6): like `take`, but by priority, then id.
-- That version has an index in this order.
  select j.id::text as id, null::text as queue, j.entrypoint as kind, coalesce(j.payload, '') as body, null::text as key,
         j.execute_after as run_at, j.attempts, null::integer as max_attempts, j.priority, j.headers::text as headers
    from {jobs} j
   where j.status = 'queued'
     and {is_due}
     and %(queues)s::text[] is null
     and (%(kinds)s::text[] is null or j.entrypoint like any (%(kinds)s::text[]))
     and j.id <> all (%(staying)s::text[]::bigint[])
     and (%(share)s = 100 or relay.bucket_of(null, j.id::text, null) < %(share)s)
   order by j.priority desc, j.id
   limit %(limit)s
     for update of j skip locked

-- name: start
insert into {log} (job_id, status, entrypoint, priority)
select j.id, 'picked', j.entrypoint, j.priority from {jobs} j where j.id = any (%(ids)s::text[]::bigint[]) order by j.id

-- name: finish
-- Deletes the jobs from the queue and logs them as successful, as a worker does.
with deleted as (
  delete from {jobs} j where j.id = any (%(ids)s::text[]::bigint[]) returning j.id, j.entrypoint, j.priority
)
insert into {log} (job_id, status, entrypoint, priority)
select d.id, 'successful', d.entrypoint, d.priority from deleted d order by d.id

-- name: sample
select j.id::text as id, null::text as queue, j.entrypoint as kind, coalesce(j.payload, '') as body, null::text as key,
       j.execute_after as run_at, j.attempts, null::integer as max_attempts, j.priority, j.headers::text as headers,
       extract(epoch from now() - j.created)::float8 as age
  from {jobs} j
 where j.status = 'queued'
   and {reason} is null
   and %(queues)s::text[] is null
   and (%(kinds)s::text[] is null or j.entrypoint like any (%(kinds)s::text[]))
 order by j.priority desc, j.id
 limit %(limit)s

-- name: inventory
-- Jobs that succeeded are gone, so `recent` is unknown.
select j.entrypoint as kind, null::text as queue,
       count(*) filter (where j.status = 'queued' and j.execute_after < now()) as due,
       count(*) filter (where j.status = 'queued' and j.execute_after >= now()) as scheduled,
       max(j.execute_after) filter (where j.status = 'queued' and j.execute_after >= now()) as furthest,
       count(*) filter (where j.status = 'queued' and j.attempts > 0) as retrying,
       count(*) filter (where j.status = 'failed') as failed,
       count(*) filter (where j.status = 'picked') as running,
       extract(epoch from now() - min(j.execute_after)
                 filter (where j.status = 'queued' and j.execute_after < now()))::float8 as oldest,
       null::bigint as recent
  from {jobs} j
 where (j.status <> 'queued' or {reason} is null)
   and %(queues)s::text[] is null
   and (%(kinds)s::text[] is null or j.entrypoint like any (%(kinds)s::text[]))
 group by j.entrypoint

-- name: skipped
select j.entrypoint as kind, null::text as queue, r.reason, count(*) as jobs, min(j.id)::text as example
  from {jobs} j
 cross join lateral (select {reason}) r (reason)
 where j.status = 'queued' and r.reason is not null
   and %(queues)s::text[] is null
   and (%(kinds)s::text[] is null or j.entrypoint like any (%(kinds)s::text[]))
 group by 1, 2, 3

-- name: workers
-- Lists only workers that hold a job, as idle ones write nothing.
select 'worker ' || j.queue_manager_id as name, extract(epoch from now() - max(j.heartbeat))::float8 as seconds
  from {jobs} j
 where j.status = 'picked' and j.queue_manager_id is not null and j.heartbeat > now() - interval '1 min'
 group by j.queue_manager_id
