-- Locked keys whose next message somebody else has locked: look again soon.
update relay.stuck_keys k
   set retry_at = clock_timestamp() + interval '1 second'
  from unnest(%(sinks)s::text[], %(hashes)s::bigint[], %(digests)s::bytea[]) as locked (sink, key_hash, key_digest)
 where k.sink = locked.sink and k.key_hash = locked.key_hash and k.key_digest = locked.key_digest
