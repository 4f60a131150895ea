-- Stuck keys. Index: stuck_keys_pkey. A position is "sink|hash|digest".
select sink, key_hash, key_digest, key, retry_at, reason, since
  from relay.stuck_keys
 where (sink, key_hash, key_digest)
       > (coalesce(split_part(%(after)s::text, '|', 1), %(sink)s::text, ''),
          coalesce(split_part(%(after)s::text, '|', 2)::bigint, '-9223372036854775808'),
          decode(coalesce(split_part(%(after)s::text, '|', 3), ''), 'hex'))
   and (%(sink)s::text is null or sink <= %(sink)s)
 order by sink, key_hash, key_digest
 limit %(window)s
