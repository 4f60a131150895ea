-- `relay keys`: list and release stuck keys. claims/settle.sql explains how a key becomes stuck.

-- name: waits_for
-- Why the stuck key `k` is waiting. If it waits for a hold or a destination, `retry_at` is only the daily fallback retry.
case when k.retry_at is null then 'operator' when k.hold is not null then 'hold'
     when k.destination is not null then 'destination' else 'retry' end

-- name: list
-- The next page of blocked keys (with `everything`, of all stuck keys), each with its number of waiting messages.
select k.sink, convert_to(k.key, getdatabaseencoding()), k.key_hash, k.key_digest, k.upto, k.retry_at, k.reason, k.since,
       (select count(*) from relay.outbox o
         where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.key = k.key and o.run_at = 'infinity'),
       {admin/keys/waits_for}
  from relay.stuck_keys k
 where (k.sink, k.key_hash, k.key_digest) > (%(after_sink)s, %(after_hash)s, %(after_digest)s)
   and (%(sink)s::text is null or k.sink = %(sink)s)
   and (%(everything)s or k.retry_at is null)
 order by k.sink, k.key_hash, k.key_digest
 limit %(keys)s

-- name: release
-- Make the given keys due now, or all keys that wait for an operator. Relays then unpark their messages. A key that waits for a
-- hold is left alone, as the next claim would park it again.
update relay.stuck_keys
   set retry_at = now()
 where (%(sink)s::text is null or sink = %(sink)s)
   and (retry_at is null or hold is null or hold not in (select h.id from relay.holds h where h.until > now()))
   and (%(digests)s::bytea[] is null or key_digest = any(%(digests)s))
   and (%(keys)s::text[] is null and retry_at is null
        or key_hash = any(array(select relay.hash_of(k, null) from unnest(%(keys)s::text[]) k))
           and key = any(%(keys)s::text[]))
returning key

-- name: on_hold
-- The given stuck keys whose next message matches a hold, each with that hold's id.
select k.sink, convert_to(k.key, getdatabaseencoding()), min(h.id)
  from relay.stuck_keys k
 cross join lateral (
       select o.kind, o.key, o.headers from relay.outbox o
        where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.key = k.key and o.run_at = 'infinity'
        order by o.id
        limit 1) head
  join relay.holds h
    on h.until > now() and coalesce(h.sink, k.sink) = k.sink
   and relay.matches(head.kind, head.key, head.headers, relay.like_of(h.kind), h.key, h.header, h.header_values)
 where exists (select from relay.holds)
   and (%(sink)s::text is null or k.sink = %(sink)s)
   and (%(digests)s::bytea[] is null or k.key_digest = any(%(digests)s))
   and (%(keys)s::text[] is null and k.retry_at is null
        or k.key_hash = any(array(select relay.hash_of(key_text, null) from unnest(%(keys)s::text[]) key_text))
           and k.key = any(%(keys)s::text[]))
 group by k.sink, k.key
 order by k.sink, k.key
