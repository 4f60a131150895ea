-- The rest of one message; and what it waits for if it is parked.
select o.max_attempts, o.on_duplicate, coalesce(o.deaths, 0), coalesce(o.prior_tokens, '{}'), coalesce(o.past_errors, '{}'),
       case when o.run_at is distinct from 'infinity' then null
            when o.hold is not null then format('on hold %%s: relay holds', o.hold)
            when o.destination is not null then format('destination "%%s" is unavailable', o.destination)
            else (select 'its key waits: ' || coalesce(k.reason, 'for an earlier message') from relay.stuck_keys k
                   where k.sink = o.sink and k.key_hash = relay.hash_of(o.key, null) and k.key = o.key) end
  from relay.outbox o
 where o.ctid = any(%(ctids)s) and o.id = %(id)s
