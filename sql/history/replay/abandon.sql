update relay.replays
   set finished_at = clock_timestamp()
 where target = %(target)s and finished_at is null
returning id, messages
