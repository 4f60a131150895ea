-- The present is put into the table's zone once, not each row's time into ours.
select k.kind, j.queue::text as queue,
       count(*) filter (where k.waits and j.run_at <= (select now() at time zone %(time_zone)s)) as due,
       count(*) filter (where k.waits and j.run_at > (select now() at time zone %(time_zone)s)) as scheduled,
       max(j.run_at) filter (where k.waits and j.run_at > (select now() at time zone %(time_zone)s)) at time zone %(time_zone)s as furthest,
       count(*) filter (where k.waits and j.attempts > 0) as retrying,
       count(*) filter (where j.failed_at is not null) as failed,
       count(*) filter (where j.failed_at is null and not k.waits) as running,
       extract(epoch from now() - min(j.run_at) filter (where k.waits and j.run_at <= (select now() at time zone %(time_zone)s))
                                    at time zone %(time_zone)s)::float8 as oldest,
       count(*) filter (where j.created_at > (select now() at time zone %(time_zone)s - interval '1 hour')) as recent
  from {jobs} j
 cross join lateral (
   select case when j.handler like '--- !ruby/object:ActiveJob::QueueAdapters::DelayedJobAdapter::JobWrapper%%'
               then btrim(split_part(split_part(j.handler, E'\n  job_class: ', 2), E'\n', 1), '"''')
               else coalesce(substring(left(j.handler, 200) from '^--- !ruby/[\w-]+:([\w:]+)'), 'unknown') end as kind,
          j.failed_at is null
          and (j.locked_at is null
               or j.locked_at < now() at time zone %(time_zone)s - %(max_run_time)s * interval '1 second') as waits
 ) k
 where (%(queues)s::text[] is null or j.queue = any (%(queues)s::text[]))
   and (%(kinds)s::text[] is null or k.kind like any (%(kinds)s::text[]))
 group by k.kind, j.queue
