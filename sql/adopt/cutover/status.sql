-- `relay cutover status` and `relay cutover leaks`.

-- name: read_log
-- The newest first.
select l.at, l.step, l.share, l.role, l.person, l.details
  from relay.cutover_log l
 where l.adoption = %(adoption)s
 order by l.id desc
 limit %(steps)s

-- name: warnings
-- The reasons why the adoption's jobs do not reach the broker.
select 'no relay reads this table' where not exists (select from relay.live_relays r where r.adoptions ? %(adoption)s)
 union all
select distinct 'no jobs move: ' || (r.adoptions -> %(adoption)s ->> 'waits')
  from relay.live_relays r where r.adoptions -> %(adoption)s ->> 'waits' is not null
 union all
select distinct 'the sink is unavailable: ' || (r.circuits ->> %(sink)s) from relay.live_relays r where r.circuits ? %(sink)s
 union all
(select d.destination || ' is unavailable: ' || d.reason
   from relay.destinations d where d.sink = %(sink)s and d.failures > 0 and d.retry_at is not null limit 5)
 union all
select case when s.resharding then 'the sink is halted by a rollback or a reshard; if that was killed, run it again'
            else 'the sink is paused: ' || s.paused_reason end
  from relay.sinks s where s.name = %(sink)s and (s.resharding or s.paused_at is not null)

-- name: lately_skipped
-- The reasons for which relays have skipped jobs in the last minutes. Native workers may have run these jobs since.
select s.reason, max(s.jobs)::bigint
  from (select e.reason, sum(e.jobs) as jobs
          from relay.live_relays r, jsonb_to_recordset(r.adoptions -> %(adoption)s -> 'staying') as e (reason text, jobs bigint)
         group by r.worker, e.reason) s
 group by s.reason
 order by 2 desc, 1
 limit 5

-- name: slow_poll
select max(s.seconds)
  from (select (r.adoptions -> %(adoption)s ->> 'slow_poll_seconds')::float8 from relay.live_relays r) s (seconds)
having max(s.seconds) is not null

-- name: insert_rate
-- Inserts per second since the newest sample that is a minute old, or else since the last change of share.
with earlier (at, inserts) as (
  (select s.at, s.written + %(reinserts)s * s.moved from relay.cutover_samples s
    where s.adoption = %(adoption)s and s.at < now() - interval '1 min' order by s.at desc limit 1)
   union all
  (select l.at, (l.details -> 'before' ->> 'inserts')::bigint from relay.cutover_log l
    where l.adoption = %(adoption)s and l.details ? 'before' and l.at < now() - interval '5 s' order by l.id desc limit 1)
   order by 1 desc limit 1
)
select ((counts.inserts - e.inserts
         - %(reinserts)s * (select coalesce(sum(cardinality(m.native_ids)), 0) from relay.moves m
                             where m.adoption = %(adoption)s and m.at > e.at))
        / extract(epoch from now() - e.at))::float8
  from earlier e cross join ({counts}) counts

-- name: measured_share
-- Returns the numbers of moved jobs and of inserts into the native table since the last change of share, and the number of jobs
-- that were waiting at that change.
with last_change as (
  select l.at, l.details from relay.cutover_log l
   where l.adoption = %(adoption)s and (l.step in ('start', 'set', 'pause', 'rollback') or l.details ? 'ramp')
   order by l.id desc limit 1
)
select (select coalesce(sum(cardinality(m.native_ids)), 0)::bigint from relay.moves m
         where m.adoption = %(adoption)s and m.at > last_change.at),
       (select c.inserts from relay.cutovers c where c.adoption = %(adoption)s) - (last_change.details -> 'before' ->> 'inserts')::bigint,
       (last_change.details -> 'before' ->> 'waiting')::bigint
  from last_change

-- name: recent_share
-- Like measured_share, since the newest sample at this share that is `seconds` old.
select (select coalesce(sum(cardinality(m.native_ids)), 0)::bigint from relay.moves m where m.adoption = c.adoption and m.at > s.at),
       c.inserts - (s.written + %(reinserts)s * s.moved), s.native_waiting
  from relay.cutovers c
 cross join lateral (select * from relay.cutover_samples s
                      where s.adoption = c.adoption and s.at between c.changed_at and now() - make_interval(secs => %(seconds)s)
                      order by s.at desc limit 1) s
 where c.adoption = %(adoption)s

-- name: delivered_keys
-- Counts the distinct keys among the latest deliveries, and those deliveries. Each job without a key counts as a distinct key.
select count(distinct l.key_hash) + count(*) - count(l.key_hash), count(*)
  from (select l.key_hash from relay.ledger l where l.adoption = %(adoption)s order by l.at desc limit 1000) l

-- name: native_keys
-- Like delivered_keys, for a sample of a custom table's rows.
select count(distinct k.key) + count(*) - count(k.key), count(*) from (select {key} as key from {jobs} t limit 1000) k

-- name: messages
-- The fields of RelayCounts, in their order: waiting messages, seconds that the oldest has waited, those that failed before,
-- those that a rollback can restore, dead ones, deliveries per second, rows awaiting a shadow copy, and the throttled rate.
select count(*), extract(epoch from clock_timestamp() - min(o.created_at))::float8,
       count(*) filter (where o.last_error is not null),
       count(*) filter (where o.native is not null and o.prior_tokens is null
                          and (select c.finished_at is null from relay.cutovers c where c.adoption = %(adoption)s)),
       (select count(*) from relay.dead d where d.sink = %(sink)s and d.headers ->> 'adopted_from' = %(adoption)s),
       (select count(*) / 60::float8 from relay.ledger l where l.adoption = %(adoption)s and l.at > now() - interval '1 minute'),
       (select count(*) from relay.shadow_jobs s where s.adoption = %(adoption)s),
       -- The pattern guards the cast. A rollback runs this statement too, and must not fail on a value that a relay reports.
       (select max(substring(r.adoptions -> %(adoption)s ->> 'shared_rate' from '^[0-9]{1,18}$')::bigint) from relay.live_relays r)
  from relay.outbox o
 where o.sink = %(sink)s and o.headers ->> 'adopted_from' = %(adoption)s

-- name: sessions
-- The other clients seen using the native table since the last change of share, writers first.
select s.role, s.application, s.address, s.writes, s.first_seen, s.last_seen
  from relay.native_sessions s
  join relay.cutovers c using (adoption)
 where s.adoption = %(adoption)s and s.last_seen > c.changed_at
 order by s.writes desc, s.last_seen desc, s.role, s.application, s.address

-- name: inserted
select c.inserted_at from relay.cutovers c where c.adoption = %(adoption)s and c.inserted_at > c.changed_at

-- name: delivered
-- The cut-over's newest `limit` deliveries by kind and destination: their number, and the time of the first in seconds since 1970.
-- The ledger does not mark shadow copies, but no job moves while they are on. So it counts from the first percentage after them.
with last_shadow as (
  select max(id) as id from relay.cutover_log where adoption = %(adoption)s and step = 'shadow' having count(*) > 0
), first_move as (
  select coalesce((select min(g.at) from relay.cutover_log g where g.adoption = %(adoption)s and g.id > s.id and g.share > 0), 'infinity') as at
    from last_shadow s
)
select l.kind, l.destination, count(*), extract(epoch from min(l.at))::float8
  from (select l.kind, l.destination, l.at from relay.ledger l
         where l.adoption = %(adoption)s and l.sink = %(sink)s
           and l.at >= (select greatest(c.started_at, now() - make_interval(secs => %(max_age)s), (table first_move))
                          from relay.cutovers c where c.adoption = %(adoption)s)
         order by l.at desc limit %(limit)s::bigint) l
 group by 1, 2

-- name: deliveries_of
-- The deliveries that have one of these positions or digests, the oldest first.
select l.kind, l.position, l.digest
  from relay.ledger l
 where l.adoption = %(adoption)s and l.sink = %(sink)s and l.at >= to_timestamp(%(since)s)
   and (l.position in (select unnest(%(positions)s::text[])) or l.digest in (select unnest(%(digests)s::bigint[])))
 order by l.at
