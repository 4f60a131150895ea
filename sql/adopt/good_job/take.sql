-- What GoodJob claims: app/models/good_job/job.rb and job/lockable.rb of good_job 4.19, `perform_with_advisory_lock`,
-- `with_skip_locked_claim`, `with_hybrid_lock_claim`, `exclude_paused`. Its advisory lock is the job's too, under both hash
-- functions of AdvisoryLockable that need no extension, until the end of the transaction; a job that a process holds by
-- `locked_by_id` alone (lock types 1 and 2) is its own. Jobs of batches, and those that wait for others of their concurrency
-- key, need GoodJob.
with locked as materialized (
  select c.id
    from (select j.id
            from {jobs} j
           where j.finished_at is null
             and {is_due}
             and (j.locked_by_id is null or coalesce(to_jsonb(j) ->> 'lock_type', '0') = '0')
             and j.batch_id is null and j.batch_callback_id is null
             and (j.concurrency_key is null or %(concurrency)s = 'ignore')
             and not exists (
                   select from {settings} s
                    where s.key = 'pauses'
                      and (s.value -> 'queues' ? j.queue_name or s.value -> 'job_classes' ? j.job_class
                           or s.value -> 'labels' ?| j.labels))
             and (%(queues)s::text[] is null or j.queue_name = any (%(queues)s::text[]))
             and (%(kinds)s::text[] is null or j.job_class like any (%(kinds)s::text[]))
             and j.id <> all (%(staying)s::text[]::uuid[])
             and (%(share)s = 100 or relay.bucket_of(null, j.id::text, null) < %(share)s)
           order by j.priority nulls last, j.created_at
           limit %(limit)s + %(spare)s) c  -- others may hold the first ones
   where pg_try_advisory_xact_lock(('x' || substr(md5(%(table)s::text || '-' || c.id::text), 1, 16))::bit(64)::bigint)
     and pg_try_advisory_xact_lock(hashtext(%(table)s::text || '-' || c.id::text)::bigint)
   limit %(limit)s
)
select j.id::text as id, j.queue_name as queue, j.job_class as kind,
       (j.serialized_params
        || case when j.concurrency_key is null then '{{}}'
                else jsonb_build_object('good_job_concurrency_key', j.concurrency_key) end
        || case when j.labels is null then '{{}}' else jsonb_build_object('good_job_labels', j.labels) end)::text as body,
       null::text as key, j.scheduled_at at time zone %(time_zone)s as run_at, coalesce(j.executions_count, 0) as attempts,
       null::integer as max_attempts, j.priority, null::text as headers
  from locked l
 -- One by one: a join may read the whole backlog, for the sake of its order.
 cross join lateral (select j.* from {jobs} j where j.id = l.id offset 0 for update skip locked) j
 where j.finished_at is null
   and {is_due}
   and (j.locked_by_id is null or coalesce(to_jsonb(j) ->> 'lock_type', '0') = '0')
 order by j.priority nulls last, j.created_at
