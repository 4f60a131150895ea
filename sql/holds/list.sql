-- The holds in force, and how many messages wait for each; with them the later messages of their keys.
select h.id, h.sink, h.kind, h.key, h.header, h.header_values[1]::text, h.reason, h.role, h.since, nullif(h.until, 'infinity'),
       (select count(*) from relay.outbox o where o.hold = h.id)
       + (select coalesce(sum((select count(*) from relay.outbox o
                                where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.key = k.key
                                  and o.run_at = 'infinity')), 0)::bigint
            from relay.stuck_keys k where k.hold = h.id)
  from relay.holds h
 where h.until > now()
 order by h.id
