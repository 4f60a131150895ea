-- Allow a batch that is claimed already: all of it, or nothing. The row's lock decides between relays, and it ends with
-- this statement, so a relay that freezes blocks no other. A limit that is null is not configured.
-- A slow start gains rate / slow_start for each second's worth of messages that it sends, so it does not pass while idle.
with locked as materialized (
  select tokens, tokens_at, slowed_to, least(slowed_to, %(rate)s::float8) as speed
    from relay.paces
   where sink = %(sink)s
     for no key update
), bucket as materialized (
  select clock_timestamp() as now,
         least(greatest(%(burst)s * (speed / %(rate)s::float8), 1),
               tokens + speed * greatest(extract(epoch from clock_timestamp() - tokens_at), 0)) as tokens,
         slowed_to + %(rate)s::float8 / %(slow_start)s * %(messages)s / slowed_to as faster
    from locked
)
update relay.paces p
   set taken = p.taken + %(messages)s, rate = %(rate)s::float8, tokens_at = bucket.now,
       tokens = case when %(rate)s::float8 is null then 'infinity' else bucket.tokens - %(messages)s end,
       slowed_to = case when bucket.faster < %(rate)s::float8 then bucket.faster end
  from bucket
 where p.sink = %(sink)s
   and (%(rate)s::float8 is null or bucket.tokens >= %(messages)s)
   and (not %(window)s or p.state = 'blind'
        or p.state = 'read' and (%(depth)s::integer is null or p.taken + %(messages)s - p.consumed <= %(depth)s::integer))
