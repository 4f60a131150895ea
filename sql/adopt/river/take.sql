-- The rule of JobGetAvailable (riverqueue/river: riverdriver/riverpgxv5/internal/dbsqlc/river_job.sql), and of JobSchedule
-- for jobs whose time has come; a job that is unique becomes available by River alone, which knows its duplicates. Paused
-- queues wait (river_queue.sql).
  select j.id::text as id, j.queue, j.kind, coalesce(j.args, '{{}}')::text as body, null::text as key,
         j.scheduled_at as run_at, j.attempt::integer as attempts, j.max_attempts::integer as max_attempts,
         j.priority::integer as priority, null::text as headers
    from {jobs} j
   where (j.state = 'available' or j.state in ('scheduled', 'retryable') and j.unique_key is null)
     and (j.scheduled_at <= now() or %(scheduled)s)
     and (%(queues)s::text[] is null or j.queue = any (%(queues)s::text[]))
     and (%(kinds)s::text[] is null or j.kind like any (%(kinds)s::text[]))
     and j.id <> all (%(staying)s::text[]::bigint[])
     and (%(share)s = 100 or relay.bucket_of(null, j.id::text, null) < %(share)s)
     and not exists (select from {queues} q where q.name = j.queue and q.paused_at is not null)
   order by j.priority, j.scheduled_at, j.id
   limit %(limit)s
     for update of j skip locked
