-- Configuration drift. Run by relay/admin/drift.py.

-- name: last_apply
-- The time of the service's last apply that changed something, the seconds since, and whether it was given the configuration with this
-- digest.
select coalesce(date_part('epoch', max(replaced_at)), 0), date_part('epoch', now() - max(replaced_at)),
       coalesce(bool_or(digest = %(digest)s and replaced_at is null), false)
  from relay.configurations
 where service is not distinct from %(service)s::text

-- name: started_before_apply
-- Whether this relay, or any relay of the service if none is named, has been running since before the service's last apply that changed
-- something.
select exists (select from relay.live_relays r
                where r.worker = coalesce(%(relay)s::text, r.worker) and {admin/services/of_relay} is not distinct from %(service)s::text
                  and r.started_at < (select max(replaced_at) from relay.configurations where service is not distinct from %(service)s))

-- name: are_recent_changes
-- Whether the audit log has each of these lines of `Difference.summary` from the last seconds. Only its end is read, because `at` has no
-- index.
select bool_and(exists (select from (select at, filter from relay.audit order by id desc limit 1000) a
                         where a.at > now() - make_interval(secs => %(seconds)s) and a.filter -> 'changes' ? change))
  from unnest(%(changes)s::text[]) as change

-- name: reports
-- Each running relay's latest drift report, which is stored in the entry of one of its sinks. This reads the view relay.live_relays,
-- because the dashboard's role may not read relay.relays.
select r.worker, s.report ->> 'drift'
  from relay.live_relays r
 cross join lateral jsonb_each(r.sinks) as s (name, report)
 where s.report ->> 'drift' is not null
 order by r.started_at
