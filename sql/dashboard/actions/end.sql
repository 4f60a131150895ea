update relay.actions
   set runner = null, changed_at = clock_timestamp(), error = %(error)s,
       finished_at = case when %(finished)s then clock_timestamp() end
 where id = %(id)s and runner = coalesce(%(runner)s::uuid, runner)
