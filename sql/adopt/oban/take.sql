-- The rule of fetch_jobs and stage_jobs (oban-bg/oban: lib/oban/engines/basic.ex): what is available, or was scheduled or
-- failed and is due, by priority, time, id. Times are UTC without saying so. A queue that is paused is known to its
-- processes alone.
  select j.id::text as id, j.queue, j.worker as kind, j.args::text as body, null::text as key,
         j.scheduled_at at time zone 'UTC' as run_at, j.attempt as attempts, j.max_attempts, j.priority::integer as priority,
         null::text as headers
    from {jobs} j
   where j.state in ('available', 'scheduled', 'retryable')
     and j.attempt < j.max_attempts
     and (j.state = 'available' or j.scheduled_at <= now() at time zone 'UTC' or %(scheduled)s)
     and (%(queues)s::text[] is null or j.queue = any (%(queues)s::text[]))
     and (%(kinds)s::text[] is null or j.worker like any (%(kinds)s::text[]))
     and j.id <> all (%(staying)s::text[]::bigint[])
     and (%(share)s = 100 or relay.bucket_of(null, j.id::text, null) < %(share)s)
   order by j.priority, j.scheduled_at, j.id
   limit %(limit)s
     for update of j skip locked
