-- The broker gave no signal. The window stays as it is, and opens once that has gone on for long enough. What was noted
-- before a time in which no relay read at all does not count.
update relay.paces
   set (state, failed_since) = (
         select case when not recent then 'unread'
                     when failed_since <= clock_timestamp() - make_interval(secs => %(open_after)s) then 'blind'
                     else state end,
                coalesce(case when recent then failed_since end, clock_timestamp())
           from (select coalesce(answered_at > clock_timestamp() - make_interval(secs => %(valid)s), false) as recent) last),
       answered_at = clock_timestamp(), failure = %(failure)s
 where sink = %(sink)s
