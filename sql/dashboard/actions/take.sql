-- From here on an earlier runner's progress is refused, and it stops.
update relay.actions
   set runner = %(runner)s, changed_at = clock_timestamp(), error = null
 where id = %(id)s and confirmed_at is not null and finished_at is null
returning name, filter::text, chosen::text, reason
