-- The rule of PgQueuer's dequeue (pgqueuer/adapters/persistence/qb.py, 1.6): queued jobs whose time has come, by priority,
-- then id. Limits of concurrency are the workers' own; jobs of workers that died are left to other workers.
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
