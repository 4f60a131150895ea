-- After an outage the rate begins at its slowest. Throttling halves it, once a second: all workers meet the same trouble.
-- The burst shrinks with the rate (take.sql). Answers the new rate.
update relay.paces
   set slowed_to = greatest(%(slowest)s, case when %(throttled)s then least(slowed_to, %(rate)s) / 2 end),
       slowed_at = clock_timestamp()
 where sink = %(sink)s and not (%(throttled)s and coalesce(slowed_at > clock_timestamp() - interval '1 second', false))
returning slowed_to
