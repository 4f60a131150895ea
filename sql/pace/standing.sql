-- Where these sinks stand. Writes nothing, so a relay that is idle or waits costs no WAL.
select sink, rate, slowed_to, tokens, greatest(extract(epoch from clock_timestamp() - tokens_at), 0)::float8,
       state, taken - consumed, depth_limit, depth, age, memory,
       extract(epoch from clock_timestamp() - answered_at)::float8,
       failure, extract(epoch from clock_timestamp() - failed_since)::float8
  from relay.paces
 where sink = any(%(sinks)s)
