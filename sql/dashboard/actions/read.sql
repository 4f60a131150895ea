-- One action, or a page of the confirmed ones, the newest first. Index: actions_pkey.
select id, name, filter::text, counted, is_exact, person, reason, counted_at, confirmed_at, changed_at, outcome::text, error,
       case when finished_at is not null then 'finished'
            when confirmed_at is null and counted_at < now() - make_interval(secs => %(valid)s) then 'expired'
            when confirmed_at is null then 'counted'
            when runner is null then 'stopped'
            when changed_at < now() - make_interval(secs => %(silence)s) then 'interrupted'
            else 'running' end as state
  from relay.actions
 where (id = %(id)s::bigint or %(id)s::bigint is null and confirmed_at is not null)
   and id < coalesce(%(after)s::text::bigint, 9223372036854775807)
 order by id desc
 limit %(rows)s
