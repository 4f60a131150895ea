select j.id::text as id, q.name::text as queue, t.kind, j.payload as body, null::text as key, t.run_at, t.attempts,
       null::integer as max_attempts, null::integer as priority, null::text as headers, null::float8 as age
  from {jobs} j
  join {queues} q on q.id = j.queue_id
 cross join lateral ({task}) t
 where j.visible and j."timestamp" is null
   and (%(queues)s::text[] is null or q.name = any (%(queues)s::text[]))
   and (%(kinds)s::text[] is null or t.kind like any (%(kinds)s::text[]))
 order by j."timestamp", j.id
 limit %(limit)s
