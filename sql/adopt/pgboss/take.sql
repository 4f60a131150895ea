-- The rule of pg-boss's fetch (pg-boss 12.38: dist/plans.js, fetchNextJob), for queues in which jobs do not wait for each other:
-- policies "standard" and "short". The other policies' rules end with the job, which only pg-boss would know. Nor does a job
-- move that waits for others, or for which others wait. An id is unique in its queue, so the queue is a part of ours.
  select j.id || '/' || j.name as id, j.name as queue, j.name as kind, coalesce(j.data, 'null')::text as body,
         j.group_id as key, j.start_after as run_at,
       case when j.started_on is null then 0 else j.retry_count + 1 end as attempts,
         j.retry_limit + 1 as max_attempts, j.priority, null::text as headers
    from {jobs} j
   where j.state < 'active'
     and not j.blocked
     and not j.blocking
     and coalesce(j.policy, 'standard') in ('standard', 'short')
     and (j.start_after <= now() or %(scheduled)s)
     and (%(queues)s::text[] is null or j.name = any (%(queues)s::text[]))
     and (%(kinds)s::text[] is null or j.name like any (%(kinds)s::text[]))
     and j.id || '/' || j.name <> all (%(staying)s::text[])
     and (%(share)s = 100 or relay.bucket_of(j.group_id, j.id || '/' || j.name, null) < %(share)s)
   order by j.priority desc, j.created_on, j.id
   limit %(limit)s
     for update of j skip locked
