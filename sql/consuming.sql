-- What a local sink that reads a broker asks of the database. Run by relay/delivery/consuming/failures.py.

-- name: store
-- The function is called in the order of the arrays, so the ids of a key's messages keep that order.
select relay.store_failure(%(sink)s, %(source)s, %(group)s, m.message_id, m.kind, m.error,
                           convert_from(m.payload, 'UTF8')::json, m.body, m.key, convert_from(m.headers, 'UTF8')::jsonb,
                           timestamptz 'epoch' + m.created_us * interval '1 microsecond', make_interval(secs => m.after),
                           m.counted, m.rejected, %(blocks)s, m.suspect, m.max_attempts)
  from unnest(%(message_id)s::uuid[], %(kind)s::text[], %(error)s::text[], %(payload)b::bytea[], %(body)b::bytea[], %(key)s::text[],
              %(headers)b::bytea[], %(created_us)s::bigint[], %(after)s::float8[], %(counted)s::boolean[],
              %(rejected)s::boolean[], %(suspect)s::boolean[], %(max_attempts)s::integer[]) with ordinality
       as m (message_id, kind, error, payload, body, key, headers, created_us, after, counted, rejected, suspect, max_attempts, nth)
 order by m.nth

-- name: waiting
-- The positions of those of these keys that wait.
select k.nth from unnest(%(keys)s::text[]) with ordinality as k (key, nth) where relay.is_key_waiting(%(sink)s, k.key)

-- name: keys
-- The key of each stored message, and each blocked key. relay.failure_prefix explains the range.
select o.key from relay.outbox o
 where o.sink = %(sink)s and o.dedupe_key between 'consumed:0' and 'consumed:a' and o.key is not null
 union all
select k.key from relay.stuck_keys k where k.sink = %(sink)s and k.retry_at is null
 limit %(rows)s

-- name: groups
-- For `relay status`: the sinks that running relays read from a broker, each with the broker's sink and the group.
select distinct s.name, s.said #>> '{consumes,0}', s.said #>> '{consumes,1}'
  from relay.live_relays r
 cross join jsonb_each(r.sinks) as s (name, said)
 where jsonb_typeof(s.said -> 'consumes') = 'array'
