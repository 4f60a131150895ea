-- It stays while a claim that saw its buckets wait can still park keys, and until all keys are released.
delete from relay.handovers h
 where h.id = %(id)s and h.buckets = '{}' and h.changed_at < now() - interval '2 seconds'
   and not exists (select from relay.claims c where c.sink = h.new_sink and c.claimed_at < h.changed_at + interval '1 second')
   and not exists (select from relay.stuck_keys k where k.sink = h.new_sink and k.reason = h.reason and k.retry_at is not null)
