-- False: somebody has stopped the action, or has taken it over. What was done counts all the same.
update relay.actions a
   set outcome = a.outcome || (select coalesce(jsonb_object_agg(key, value::bigint + coalesce((a.outcome ->> key)::bigint, 0)), '{}')
                                 from jsonb_each_text(%(more)s::text::jsonb)),
       changed_at = clock_timestamp()
 where id = %(id)s
returning runner is not distinct from %(runner)s
