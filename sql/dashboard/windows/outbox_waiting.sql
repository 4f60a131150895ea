-- Parked messages of a sink, key by key; those without a key come last. A position is "hash of the key|id". A filter for
-- one key reads only its part of the index.
(select place, id, sink, shard, kind, key, state, attempts, last_error, created_at, run_at
   from relay.messages
  where run_at = 'infinity' and sink = %(sink)s and split_part(%(after)s::text, '|', 1) is distinct from ''
    and (relay.hash_of(key, null), id)
        > (coalesce(nullif(split_part(%(after)s::text, '|', 1), '')::bigint, relay.hash_of(%(key)s, null),
                    '-9223372036854775808'),
           coalesce(split_part(%(after)s::text, '|', 2)::bigint, 0))
    and relay.hash_of(key, null) <= coalesce(relay.hash_of(%(key)s, null), 9223372036854775807)
  order by relay.hash_of(key, null), id
  limit %(window)s)
union all
(select place, id, sink, shard, kind, key, state, attempts, last_error, created_at, run_at
   from relay.messages
  where run_at = 'infinity' and sink = %(sink)s and %(key)s::text is null and relay.hash_of(key, null) is null
    and id > case when %(after)s::text like '|%%' then split_part(%(after)s::text, '|', 2)::bigint else 0 end
  order by relay.hash_of(key, null), id
  limit %(window)s)
limit %(window)s
