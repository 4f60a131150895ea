-- The conditions that `relay cutover finish` checks.

-- name: sink
-- Whether the sink is halted, and how many moved jobs are dead.
select exists (select from relay.sinks s where s.name = %(sink)s and s.resharding),
       (select count(*) from relay.dead d where d.sink = %(sink)s and d.headers ->> 'adopted_from' = %(adoption)s)

-- name: horizon
-- The number of scheduled native jobs that become due within `horizon` seconds.
select count(*) from (
{sample}
) j where j.run_at > now() and j.run_at <= now() + make_interval(secs => %(horizon)s)

-- name: verified
-- Returns the length in seconds of the longest unbroken period that runs of `relay verify` have checked. The period must end within the
-- last hour. Only the time since the last change of share counts, and only the runs after the last run that found a problem.
with runs as (
  select l.id, (l.details -> 'clean')::boolean as clean,
         tstzrange((l.details ->> 'from')::timestamptz, (l.details ->> 'to')::timestamptz) * tstzrange(c.changed_at, null) as span
    from relay.cutover_log l
    join relay.cutovers c using (adoption)
   where l.adoption = %(adoption)s and l.step = 'verify'
)
select coalesce(max(extract(epoch from upper(span) - lower(span))), 0)::float8
  from unnest((select range_agg(r.span) from runs r where r.id > all (select id from runs where not clean))) span
 where upper(span) > now() - interval '1 hour'

-- name: quiet
-- Seconds since a client other than a relay last used the native table, or since the last change of share if that is later.
select extract(epoch from clock_timestamp() - greatest(c.changed_at, c.inserted_at,
         (select max(s.last_seen) from relay.native_sessions s where s.adoption = c.adoption)))::float8
  from relay.cutovers c
 where c.adoption = %(adoption)s

-- name: old_sessions
-- Sessions of the native table's clients that began before the last change of share: these clients have not been redeployed.
-- Without pg_read_all_stats, the start and the address of another role's session are hidden, and it counts as old.
select distinct a.usename::text, coalesce(a.application_name, '')
  from relay.cutovers c
  join relay.native_sessions s using (adoption)
  join pg_stat_activity a on a.usename::text = s.role and coalesce(a.application_name, '') = s.application
   and (a.backend_start is null or coalesce(host(a.client_addr), '') = s.address)
 where c.adoption = %(adoption)s and a.datname = current_database() and coalesce(a.backend_start < c.changed_at, true)
 order by 1, 2
