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
