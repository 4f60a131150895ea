-- No index has this order. The columns are computed after the limit, or they would be for every row that is sorted.
select j.id::text as id, j.queue_name as queue, j.job_class as kind, j.serialized_params::text as body, null::text as key,
       j.scheduled_at at time zone %(time_zone)s as run_at, coalesce(j.executions_count, 0) as attempts,
       null::integer as max_attempts, j.priority, null::text as headers,
       extract(epoch from now() - j.created_at at time zone %(time_zone)s)::float8 as age
  from (select j.*
          from {jobs} j
         where j.finished_at is null and j.performed_at is null and j.batch_id is null and j.batch_callback_id is null
           and (j.concurrency_key is null or %(concurrency)s = 'ignore')
           and (%(queues)s::text[] is null or j.queue_name = any (%(queues)s::text[]))
           and (%(kinds)s::text[] is null or j.job_class like any (%(kinds)s::text[]))
         order by j.created_at
         limit %(limit)s) j
