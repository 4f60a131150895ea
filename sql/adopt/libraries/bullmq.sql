-- Statements of the library `bullmq`. relay/adopt/library.py specifies each of them.

-- name: reason
-- The reason why unfinished job j is always skipped, or null. Jobs with a flow, a scheduler or a deduplication id control when
-- other jobs can start, and only BullMQ's workers handle that.
case when j.parent_id is not null or j.deferred_failure is not null or j.state = 'waiting-children'
          or exists (select from {dependencies} d where d.parent_queue = j.queue and d.parent_id = j.id offset 0)
     then 'it is a part of a flow'
     when j.scheduler_id is not null then 'its start makes the next job of a scheduler'
     when j.dedup_id is not null then 'its deduplication id lasts until the job has ended'
     when strpos(j.queue, ':') > 0 then 'the name of its queue has a colon'
     when j.queue in (select m.queue from {meta} m where m.field in ('concurrency', 'max'))
     then 'its queue has a global concurrency or rate limit'
end

-- name: version
select 'migration ' || coalesce(max(m.version)::text, 'unknown') from {migrations} m

-- name: take
-- Follows the rule of move_to_active (bullmq 6.9: src/postgres/migrations): takes waiting jobs and due delayed jobs, by priority,
-- then seq. A queue that is paused, or has a global concurrency or rate limit, is left to BullMQ.
-- BullMQ's indexes are sorted only within a queue and state, so this merges the first jobs of each such group. Only the selected
-- jobs are then locked and checked again.
with recursive queue_names(queue) as (
  select min(j.queue) from {jobs} j
  union all
  select (select min(j.queue) from {jobs} j where j.queue > n.queue) from queue_names n where n.queue is not null
), candidates as materialized (
  select c.*
    from queue_names n
   cross join lateral (
     (select j.queue, j.id, j.priority, j.seq
        from {jobs} j
       where j.queue = n.queue and j.state = 'waiting' and {free}
         and j.queue || ':' || j.seq || ':' || j.id <> all (%(staying)s::text[])
         and (%(share)s = 100 or relay.bucket_of(null, j.queue || ':' || j.seq || ':' || j.id, null) < %(share)s)
       order by j.priority, j.seq
       limit %(limit)s + %(spare)s)  -- other sessions may have locked the first rows
     union all
     (select j.queue, j.id, j.priority, j.seq
        from {jobs} j
       where j.queue = n.queue and j.state = 'delayed' and {free}
         -- The constant is the start of the year 9999, in milliseconds.
         and j.process_at_ms <= case when %(scheduled)s then 253370764800000 else (extract(epoch from now()) * 1000)::bigint end
         and j.queue || ':' || j.seq || ':' || j.id <> all (%(staying)s::text[])
         and (%(share)s = 100 or relay.bucket_of(null, j.queue || ':' || j.seq || ':' || j.id, null) < %(share)s)
       order by j.process_at_ms
       limit %(limit)s + %(spare)s)
   ) c
   where strpos(n.queue, ':') = 0
     and (%(queues)s::text[] is null or n.queue = any (%(queues)s::text[]))
     and not exists (select from {meta} m
                      where m.queue = n.queue and (m.field in ('concurrency', 'max') or m.field = 'paused' and m.value = '1'))
   order by c.priority, c.seq
)
select j.queue || ':' || j.seq || ':' || j.id as id, j.queue, j.name as kind, j.data::text as body, null::text as key,
       case when j.state = 'delayed' then to_timestamp(greatest(j.process_at_ms, 0) / 1000.0) end as run_at,
       j.attempts_made as attempts, nullif(greatest(j.max_attempts, 1), 1) as max_attempts, j.priority, null::text as headers
  from candidates f
 cross join lateral (
   select j.* from {stored} j
    where j.ctid = (select s.ctid from {stored} s where s.queue = f.queue and s.id = f.id)
      -- Skip rows that have changed since this statement began. If a worker has claimed a row, FOR UPDATE would filter it out
      -- but keep its lock.
      -- currtid2 returns the newest version's ctid; PostgreSQL keeps it for its ODBC driver (src/backend/utils/adt/tid.c).
      and currtid2(j.tableoid::regclass::text, j.ctid) = j.ctid
      and (j.state = 'waiting'
           or j.state = 'delayed' and (%(scheduled)s or j.process_at_ms <= (extract(epoch from now()) * 1000)::bigint))
      for update skip locked) j
 limit %(limit)s

-- name: save
-- Like `save` in rows.sql, for ids of the form QUEUE:SEQ:ID.
select job_ref.id,
       (select {saved} from {jobs} j
         where j.queue = split_part(job_ref.id, ':', 1) and j.id = regexp_replace(job_ref.id, '^[^:]*:[^:]*:', '')) as job
  from unnest(%(ids)s::text[]) as job_ref (id)
 where %(save)s

-- name: complete
-- Sets the same columns as move_to_active, followed by move_to_completed for a job without a return value.
update {jobs} j
   set state = 'completed', delay_ms = 0, return_value = 'null', processed_by = 'outbox-relay',
       attempts_started = j.attempts_started + 1, attempts_made = j.attempts_made + 1,
       processed_at_ms = extract(epoch from now()) * 1000.0, finished_at_ms = extract(epoch from now()) * 1000.0
 where j.ctid = any (array(
         select (select j.ctid from {jobs} j
                  where j.queue = split_part(given.id, ':', 1) and j.id = regexp_replace(given.id, '^[^:]*:[^:]*:', ''))
           from pg_catalog.unnest(%(ids)s::text[]) as given (id)))

-- name: finish
-- Does the rest of move_to_completed with BullMQ's own functions: publishes the events for listeners, and applies
-- `removeOnComplete`. That option is true, a count, or an object with `count` and `age`. A count or an age is applied once for
-- all jobs that share it.
with done as materialized (
  select j.queue, j.id, j.finished_at_ms, coalesce(j.opts -> 'removeOnComplete', pg_catalog.to_jsonb(%(remove)s)) as rule
    from pg_catalog.unnest(%(ids)s::text[]) as given (id)
   cross join lateral (select j.* from {jobs} j
                        where j.queue = split_part(given.id, ':', 1) and j.id = regexp_replace(given.id, '^[^:]*:[^:]*:', '')
                       offset 0) j
   where j.state operator(pg_catalog.=) 'completed'
), rules as (
  select distinct d.queue, d.finished_at_ms, case when d.rule = 'true' then d.id end as removed,
         substring(d.rule ->> 'age' from '^[0-9]{{1,12}}$')::bigint as age,
         substring(coalesce(d.rule ->> 'count', d.rule::text) from '^[0-9]{{1,9}}$')::integer as count
    from done d
), applied as materialized (
  select {schema}.apply_retention(r.queue, r.removed, 'completed', r.finished_at_ms, r.removed is not null, r.age, r.count)
    from rules r
)
select {schema}.publish_event(d.queue, 'active', pg_catalog.jsonb_build_object('jobId', d.id, 'prev', 'waiting')),
       {schema}.publish_event(d.queue, 'completed',
                              pg_catalog.jsonb_build_object('jobId', d.id, 'prev', 'active', 'returnvalue', 'null')),
       (select pg_catalog.count(*) from applied)
  from done d

-- name: free
-- The condition that the mover may take job j. The other statements share it.
{reason} is null
and (%(kinds)s::text[] is null or j.name like any (%(kinds)s::text[]))

-- name: lock
-- BullMQ's clean reads the ids of completed jobs in one statement and deletes them in another, so this lock excludes readers too.
lock table {jobs} in access exclusive mode

-- name: sample
select j.queue || ':' || j.seq || ':' || j.id as id, j.queue, j.name as kind, j.data::text as body, null::text as key,
       case when j.state = 'delayed' then to_timestamp(least(greatest(j.process_at_ms, 0), 253370764800000) / 1000.0) end as run_at,
       j.attempts_made as attempts, nullif(greatest(j.max_attempts, 1), 1) as max_attempts, j.priority, null::text as headers,
       (extract(epoch from now()) - j.added_at_ms / 1000.0)::float8 as age
  from (select j.*
          from {jobs} j
         where (j.state = 'waiting' or j.state = 'delayed') and {free}
           and (%(queues)s::text[] is null or j.queue = any (%(queues)s::text[]))
         order by j.seq
         limit %(limit)s) j

-- name: inventory
-- Times are milliseconds since 1970.
with clock as materialized (select (extract(epoch from now()) * 1000)::bigint as ms)
select j.name as kind, j.queue,
       count(*) filter (where j.waits and not j.later) as due,
       count(*) filter (where j.waits and j.later) as scheduled,
       to_timestamp(max(least(j.process_at_ms, 253370764800000)) filter (where j.waits and j.later) / 1000.0) as furthest,
       count(*) filter (where j.waits and j.attempts_made > 0) as retrying,
       count(*) filter (where j.state = 'failed') as failed,
       count(*) filter (where j.state = 'active') as running,
       extract(epoch from now())
         - min(coalesce(j.process_at_ms, j.added_at_ms)) filter (where j.waits and not j.later) / 1000.0 as oldest,
       count(*) filter (where j.added_at_ms > (table clock) - 3600000) as recent
  from (select j.name, j.queue, j.state, j.attempts_made, j.process_at_ms, j.added_at_ms,
               j.state in ('waiting', 'delayed') and {reason} is null as waits,
               j.state = 'delayed' and j.process_at_ms > (table clock) as later
          from {jobs} j
         where (%(queues)s::text[] is null or j.queue = any (%(queues)s::text[]))
           and (%(kinds)s::text[] is null or j.name like any (%(kinds)s::text[]))
        offset 0) j
 group by j.name, j.queue

-- name: skipped
select j.name as kind, j.queue, r.reason, count(*) as jobs, min(j.queue || ':' || j.seq || ':' || j.id) as example
  from {jobs} j
 cross join lateral (select {reason} offset 0) r (reason)
 where (j.state = 'waiting' or j.state = 'delayed' or j.state = 'waiting-children') and r.reason is not null
   and (%(queues)s::text[] is null or j.queue = any (%(queues)s::text[]))
   and (%(kinds)s::text[] is null or j.name like any (%(kinds)s::text[]))
 group by 1, 2, 3

-- name: workers
-- Finds workers as Queue.getWorkers does: a worker names its listening session after its queue.
select 'worker of ' || a.application_name as name, null::float8 as seconds
  from pg_stat_activity a
 where a.datname = current_database() and split_part(a.application_name, ':w:', 1) in (select m.queue from {meta} m)
