-- The rule of Channel._get (kombu 5.7: kombu/transport/sqlalchemy/__init__.py): visible rows by timestamp, then id. A row gets
-- its timestamp when it is fetched, and is never deleted: "is null" keeps the index scan away from all that ever ran.
  select j.id::text as id, q.name::text as queue, t.kind, j.payload as body, null::text as key, t.run_at, t.attempts,
         null::integer as max_attempts, null::integer as priority, null::text as headers
    from {jobs} j
    join {queues} q on q.id = j.queue_id
   cross join lateral ({task}) t
   where j.visible and j."timestamp" is null
     and (t.run_at is null or t.run_at <= now() or %(scheduled)s)
     and (%(queues)s::text[] is null or q.name = any (%(queues)s::text[]))
     and (%(kinds)s::text[] is null or t.kind like any (%(kinds)s::text[]))
     and j.id <> all (%(staying)s::text[]::bigint[])
     and (%(share)s = 100 or relay.bucket_of(null, j.id::text, null) < %(share)s)
     -- The lead stays unlocked. "offset" in the outer query would lock the rows that it skips.
     and j.id >= (select f.id from {jobs} f
                   where f.visible and f."timestamp" is null
                   order by f."timestamp", f.id offset %(lead)s limit 1)
   order by j."timestamp", j.id
   limit %(limit)s
