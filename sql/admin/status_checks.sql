-- `relay status --check` and `relay doctor` run every statement of this file, without parameters. Each returns one row for each
-- problem: what is wrong, since when, and what to do. A second column may hold the command that fixes it.

-- name: blind_windows
-- Windows that are open because the broker cannot be read.
select format('the window of sink "%s" limits nothing, because its broker gives no signal since %s UTC: %s',
              sink, to_char(failed_since at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'), failure)
  from relay.paces
 where state = 'blind' and answered_at > now() - interval '1 minute'
 order by sink

-- name: blocked_keys
-- The blocked keys of each sink, with the reason of the key that has waited longest.
select format('sink "%s", keys blocked until released: %s, the first since %s UTC (%s): relay keys blocked --sink %s',
              k.sink, count(*), to_char(min(k.since) at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'),
              coalesce((array_agg(k.reason order by k.since))[1], 'no reason was given'), k.sink)
  from relay.stuck_keys k
 where k.retry_at is null
 group by k.sink
 order by k.sink

-- name: database_rewound
-- Commits that were lost in the last week. Several relays notice the same loss, so reports are grouped by the hour.
select format('the database went back in time, as a relay noticed at %s UTC: commits from %s until at least %s UTC are lost',
              to_char(min(noticed_at) at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'),
              coalesce(to_char(min(kept_until) at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.MS'), 'before the start of that relay'),
              to_char(max(known_until) at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.MS')),
       'delete from relay.rewinds;'
  from relay.rewinds
 where noticed_at > now() - interval '7 days'
 group by date_trunc('hour', noticed_at, 'UTC')
 order by min(noticed_at)

-- name: idle_adoptions
-- Adoptions for which a running relay reports that it moves no jobs.
select format('%s "%s" moves no jobs: %s',
              {admin/source_tables/label}, a.name,
              string_agg(distinct a.report ->> 'waits', '; '))
  from relay.live_relays r
 cross join lateral jsonb_each(r.adoptions) as a (name, report)
 where a.report ->> 'waits' is not null
 group by a.name
 order by a.name

-- name: late_schedules
-- Schedules whose tick could not be written, or is a minute late.
select format('schedule "%s" has not written its tick of %s UTC: %s', s.name,
              to_char(s.next_tick at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'),
              coalesce(s.error, 'start a relay'))
  from relay.schedules s
 where s.error is not null or s.next_tick < now() - interval '1 minute'
 order by s.name
 limit 20

-- name: lost_leases
-- Relays whose leases keep running out while they work on the messages.
select format('sink "%s": relay %s cannot renew its leases, so work is stopped and repeated: see heartbeat_failed in its log. '
              'Behind a pooler, let jobs take fewer connections, or set database.listen_url to a direct one', s.name, r.worker)
  from relay.live_relays r
 cross join lateral jsonb_each(r.sinks) as s (name, report)
 where s.report ->> 'loses_leases' = 'true'
 order by s.name, r.worker

-- name: old_holds
-- Holds without an end that are older than a day, and so probably forgotten.
select format('hold %s has no end, and has stopped messages%s since %s UTC (%s)',
              h.id, ' of sink "' || h.sink || '"', to_char(h.since at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'), h.reason),
       format('relay release-hold %s', h.id)
  from relay.holds h
 where h.until = 'infinity' and h.since < now() - interval '1 day'
 order by h.id
 limit 20

-- name: overdue_history
-- Batches and daily tables that should be gone, so payloads are kept for longer than configured.
select format('sink "%s" has a history from %s UTC, which is overdue: end the replay that uses it, look for history_upkeep_failed '
              'in the log, or start a relay', s.name, to_char(b.oldest at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'))
  from relay.sinks s
 cross join lateral (select min(b.delivered_at) from only relay.history_batches b where b.sink = s.name) b (oldest)
 where b.oldest < now() - s.history - interval '25 hours'
 union all
select format('sink "%s", days of its history that are overdue and not dropped: %s, the first is relay.%s; end the query, view or '
              'replay that uses it, look for history_upkeep_failed in the log, or start a relay', s.name, count(*), min(c.relname))
  from pg_inherits i
  join pg_class c on c.oid = i.inhrelid
  join relay.sinks s on right(c.relname, 8) = left(encode(sha256(convert_to(s.name, 'UTF8')), 'hex'), 8)
 where i.inhparent = 'relay.history_batches'::regclass and not ({admin/replication/is_prepared})
   and substring(c.relname from '^history_([0-9]{8})_')
       <= to_char((now() - s.history - interval '25 hours') at time zone 'UTC', 'YYYYMMDD')
 group by s.name
 order by 1

-- name: outbox_left_behind
-- Detect a restore that failed to drop the old outbox. A restore creates all tables before it loads any rows. So a message that is newer
-- than the outbox table but older than relay.migrations must predate the restore. The xmin of a table's row in pg_depend shows when the
-- table was created.
with table_ages as (
  select max(age(d.xmin)) filter (where d.objid = 'relay.outbox'::regclass) as outbox,
         max(age(d.xmin)) filter (where d.objid = 'relay.migrations'::regclass) as other_tables
    from pg_depend d
   where d.classid = 'pg_class'::regclass and d.objid in ('relay.outbox'::regclass, 'relay.migrations'::regclass)
     and d.refclassid = 'pg_namespace'::regclass
)
select 'a restore has not replaced relay.outbox, which still has messages from before it; to keep later writes, see '
       'relay docs operations/backup-restore.md; otherwise drop the schema, and restore again',
       'drop schema relay cascade;'
  from table_ages
 where case when table_ages.outbox > table_ages.other_tables
            then exists (select from (select o.xmin from relay.outbox o limit 1000) o (row_xmin)
                          where age(o.row_xmin) between table_ages.other_tables + 1 and table_ages.outbox) end

-- name: publications
-- Publications that make every row change expensive, and those that no replica identity can satisfy.
select format('publication %s covers relay.%s, so every delivery writes whole rows to WAL: leave the schema relay'
              ' out of it, or let it publish inserts only, and migrate%s', i.published_by, i.name,
              case when i.name = 'outbox'
                   then '. A subscriber stops at the first delivery, unless its copy was made after: relay replication prepare' end),
       'relay migrate'
  from relay.identities i
 where i.needs_full and ({admin/replication/is_logical})
 union all
select format('relay.%s keeps replica identity full, which makes changes expensive and which no publication needs', i.name),
       'relay migrate'
  from relay.identities i
 where i.is_full and not i.needs_full and ({admin/replication/is_logical})
 union all
select format('publication %s leaves out columns of relay.%s, so PostgreSQL refuses to change rows and nothing is'
              ' delivered: let it publish all columns, or inserts only, and migrate', i.refused_by, i.name),
       'relay migrate'
  from relay.identities i
 where i.refused_by is not null

-- name: restored_schema
-- Uncompiled routes or stale sequences, left by a restore or replication without triggers or sequences.
select 'routes are in the database, but not compiled, so messages go elsewhere', 'relay apply'
  from relay.restored r where r.is_uncompiled
 union all
select 'new messages would get ids below those of waiting ones', 'relay apply'
  from relay.restored r where r.is_behind or exists (select from relay.lagging_sequences() where owner = 'outbox')
 union all
select format('new rows of these tables would get ids that are in use, so commands would fail: %s',
              string_agg('relay.' || owner, ', ' order by owner)), 'relay apply'
  from relay.lagging_sequences() where owner <> 'outbox' having count(*) > 0

-- name: row_security
-- Tables with row security, unless a policy shows all rows to all roles. The result does not depend on the current role.
select format('row security is on for relay.%s and may hide rows from relays', c.relname),
       format('alter table relay.%I disable row level security;', c.relname)
  from pg_class c
 where c.relnamespace = to_regnamespace('relay') and c.relrowsecurity
   and not (exists (select from pg_policy p
                     where p.polrelid = c.oid and p.polpermissive and p.polcmd = '*' and 0 = any(p.polroles)
                       and pg_get_expr(p.polqual, p.polrelid) = 'true'
                       and coalesce(pg_get_expr(p.polwithcheck, p.polrelid), 'true') = 'true')
            and not exists (select from pg_policy p where p.polrelid = c.oid and not p.polpermissive))
 order by c.relname

-- name: share_gaps
-- Kinds whose routes do not cover all 100 buckets. Messages in the uncovered buckets go to "unrouted".
with gap as (
  select p.kind, b.bucket, b.bucket - row_number() over (partition by p.kind order by b.bucket) as island
    from (select distinct kind from relay.routes where lo > 0 or hi < 100) p
   cross join generate_series(0, 99) as b (bucket)
   where not exists (select from relay.routes r
                      where r.lo <= b.bucket and b.bucket < r.hi
                        and (r.kind = p.kind or p.kind like r.kind_like and position('?' in r.kind) = 0))
)
select format('routes of kind "%s" leave buckets out: %s; these messages go to no sink: add a route and apply it',
              kind, string_agg(buckets, ', ' order by first_bucket)),
       'relay apply'
  from (select kind, min(bucket) as first_bucket, format('[%s, %s]', min(bucket), max(bucket) + 1) as buckets
          from gap group by kind, island) gaps
 group by kind
 order by kind

-- name: skipped_jobs
-- Skipped jobs that no worker will run: relays take all other jobs, and no native workers remain.
select format('%s "%s" leaves jobs in its table: %s',
              {admin/source_tables/label}, a.name,
              string_agg(distinct format('%s of %s (%s)', s.job_group ->> 'jobs', s.job_group ->> 'kind', s.job_group ->> 'reason'), ', ')),
       format('relay adopt inventory %s', a.name)
  from relay.live_relays r
 cross join lateral jsonb_each(r.adoptions) as a (name, report)
 cross join lateral jsonb_array_elements(
         case when jsonb_typeof(a.report -> 'staying') = 'array' then a.report -> 'staying' end) as s (job_group)
 where a.report ->> 'share' = '100' and a.report ->> 'native_workers' in ('stop', 'none')
 group by a.name
 order by a.name

-- name: slow_handovers
-- Hand-overs between sinks that have made keys wait for more than a minute.
select format('sink "%s" waits for a hand-over from sink "%s" since %s UTC; buckets with messages there: %s, that its '
              'consumers have not passed (only relays with consumer_groups look): %s. '
              'See relay status and relay keys blocked --sink %2$s',
              h.new_sink, h.old_sink, to_char(h.since at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'), cardinality(h.unsent),
              cardinality(h.buckets) - cardinality(h.unsent))
  from relay.handovers h
 where h.buckets <> '{}' and h.since < now() - interval '1 minute'
 order by h.id

-- name: stalled_sessions
-- Stalled relay sessions that no other relay has terminated, because the others use different roles.
select format('process %s has held locks for %s s while its relay does not answer, so other relays cannot take over',
              s.pid, round(s.seconds)),
       format('select pg_terminate_backend(%s);', s.pid)
  from ({maintenance/maintenance/stalled_sessions}) s
 where s.seconds > 30
 order by s.pid

-- name: stranded_messages
-- Messages in shards that do not exist, after a manual change.
select format('sink "%s" has messages in shards that do not exist, which nobody claims', s.name),
       format('relay reshard %s %s', s.name, s.shards)
  from relay.sinks s
 where not s.resharding
   -- Avoid EXISTS here, because the planner could turn it into a join that reads the whole backlog.
   and (select o.shard from relay.outbox o where o.sink = s.name and o.run_at is null order by o.shard desc limit 1)
       >= greatest(s.shards, 1)
 order by s.name

-- name: unfinished_conversions
select format('sink "%s" has become ordered, and delivers nothing until its messages are in their shards; if this lasts, end the '
              'transactions that have locked one', name),
       'relay apply'
  from ({maintenance/conversions/list}) converting

-- name: unfinished_replays
-- Replays that have made no progress for 15 minutes.
select format('replay %s has not moved since %s UTC, and keeps all history of sink "%s" from being dropped. Continue it: %s; '
              'or end it by that command with --abandon',
              r.id, to_char(r.changed_at at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'), r.source, r.command)
  from relay.replays r
 where r.finished_at is null and r.changed_at < now() - interval '15 minutes'
 order by r.id

-- name: unserved_sinks
-- Sinks that none of the running relays serves. `Status.problems` reports the case that no relay of their service runs.
select format('sink "%s": no relay serves it%s', s.name,
              coalesce(': ' || (select string_agg(distinct format('%s: %s', v.host, v.waits), '; ')
                                  from relay.serving v where v.sink = s.name),
                       '; add it to the configuration of a relay, or, unless it is another service''s, remove it by relay apply'))
  from relay.sinks s
 where s.paused_at is null
   and exists (select from relay.live_relays r where {admin/services/of_relay} is not distinct from s.service)
   and not exists (select from relay.serving v where v.sink = s.name and v.waits is null)
 order by s.name

-- name: unsettled_claims
-- A read-only database, and claims whose lease expired 30 seconds ago but that no relay has reaped. A relay that still holds its
-- claims reports by itself that it cannot settle them.
select 'the database is read-only: nothing can be claimed or settled; connect to the primary, or allow writes'
 where current_setting('transaction_read_only')::boolean
union all
select format('sink "%s", claims that ran out and are not ended: %s, the first at %s UTC; %s',
              c.sink, count(*), to_char(min(c.locked_until) at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'),
              case when exists (select from relay.live_relays)
                   then 'see the log of a relay, and look for a stalled session that locks them: relay doctor'
                   else 'start a relay: relay run' end)
  from relay.claims c
 where c.locked_until < now() - interval '30 seconds'
 group by c.sink

-- name: waiting_relays
-- Relays that do not serve one of their sinks, which another relay does serve. If the sink is another service's, the
-- relay reports that as drift, which fails only its own service's check.
select format('sink "%s": relay %s does not serve it: %s', v.sink, v.worker, v.waits)
  from relay.serving v
  join relay.live_relays r using (worker)
 where v.waits is not null
   and not exists (select from relay.sinks s where s.name = v.sink and s.service is distinct from {admin/services/of_relay})
   and exists (select from relay.serving o where o.sink = v.sink and o.waits is null)
 order by v.sink, v.worker
