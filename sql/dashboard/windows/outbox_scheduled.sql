-- Messages of all sinks that wait for a time, the next one first. A position is "time|place": millions may have the same
-- time, and a B-tree keeps equal entries in the order of their places.
select place, id, sink, shard, kind, key, state, attempts, last_error, created_at, run_at
  from relay.messages
 where run_at < 'infinity'
   and (run_at, place) > (coalesce(split_part(%(after)s::text, '|', 1)::timestamptz, '-infinity'),
                          coalesce(split_part(%(after)s::text, '|', 2)::tid, '(0,0)'))
 order by run_at
 limit %(window)s
