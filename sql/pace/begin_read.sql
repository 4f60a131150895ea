-- Take this second's turn to read the broker; no row: another relay has it. Answers how many of the messages taken so far
-- can no longer arrive after the read has begun. A batch is taken only while its claim stands, so these are all but
-- those that claims have. Both numbers are from the statement's snapshot: "returning taken" could be newer than the claims.
update relay.paces
   set asked_at = clock_timestamp()
 where sink = %(sink)s
   and coalesce(asked_at not between clock_timestamp() - make_interval(secs => %(every)s) and clock_timestamp(), true)
returning (select before.taken from relay.paces before where before.sink = %(sink)s)
          - (select coalesce(sum(cardinality(c.ids)), 0) from relay.claims c where c.sink = %(sink)s)
