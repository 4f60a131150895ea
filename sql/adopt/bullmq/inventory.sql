-- Times are milliseconds since 1970. A parent that waits for its children counts as scheduled.
with clock as materialized (select (extract(epoch from now()) * 1000)::bigint as ms)
select j.name as kind, j.queue,
       count(*) filter (where j.state = 'waiting' or j.state = 'delayed' and j.process_at_ms <= (table clock)) as due,
       count(*) filter (where j.state = 'delayed' and j.process_at_ms > (table clock) or j.state = 'waiting-children') as scheduled,
       to_timestamp(max(least(j.process_at_ms, 253370764800000))
                      filter (where j.state = 'delayed' and j.process_at_ms > (table clock)) / 1000.0) as furthest,
       count(*) filter (where j.state in ('waiting', 'delayed') and j.attempts_made > 0) as retrying,
       count(*) filter (where j.state = 'failed') as failed,
       count(*) filter (where j.state = 'active') as running,
       extract(epoch from now())
         - min(coalesce(j.process_at_ms, j.added_at_ms))
             filter (where j.state = 'waiting' or j.state = 'delayed' and j.process_at_ms <= (table clock)) / 1000.0 as oldest,
       count(*) filter (where j.added_at_ms > (table clock) - 3600000) as recent
  from {jobs} j
 where (%(queues)s::text[] is null or j.queue = any (%(queues)s::text[]))
   and (%(kinds)s::text[] is null or j.name like any (%(kinds)s::text[]))
 group by j.name, j.queue
