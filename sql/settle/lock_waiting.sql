-- The next waiting messages of locked keys, in each the lowest ids, held where they are until the transaction ends. By a
-- statement of its own: an update would pass by what somebody changes at that moment. Such a message comes without its place,
-- and nothing behind it may go. To wait for it could take long: it may be cancelled by a transaction that stays open.
-- Older minor versions of PostgreSQL follow an updated row to its new place, and do not check the ctid again.
select locked.nth, waiting.id,
       (select case when o.ctid = waiting.place then o.ctid end
          from relay.outbox o where o.ctid = waiting.place for update skip locked)
  from unnest(%(sinks)s::text[], %(hashes)s::bigint[], %(digests)s::bytea[]) with ordinality
       as locked (sink, key_hash, key_digest, nth)
  join relay.stuck_keys k on k.sink = locked.sink and k.key_hash = locked.key_hash and k.key_digest = locked.key_digest
 cross join lateral (
       select o.ctid as place, o.id
         from relay.outbox o
        where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.key = k.key and o.run_at = 'infinity'
        order by o.id
        limit %(messages)s) waiting
