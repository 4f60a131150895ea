-- Without the trigger, a new job could pass an earlier one of its key that still has its head start.
select pg_sleep_until(least(h.ends[1], now() + interval '10 s'))::text from relay.head_starts h where h.adoption = %(adoption)s
