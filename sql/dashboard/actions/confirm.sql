-- Once, by the person who saw the count, while the count is fresh. A form that is sent twice changes nothing.
update relay.actions
   set confirmed_at = clock_timestamp(), reason = %(reason)s
 where id = %(id)s and person = %(person)s and confirmed_at is null and counted_at >= now() - make_interval(secs => %(valid)s)
returning id
