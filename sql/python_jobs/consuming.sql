-- Statements for local sinks that consume from a broker. Run by store.py and takeovers.py in relay/python_jobs/consuming/, and by the commands
-- that show such a sink's backlog.

-- name: store
-- The function is called in the order of the arrays, so the ids of a key's messages keep that order.
select relay.store_job_failure(%(sink)s, %(source)s, %(group)s, m.message_id, m.kind, m.error,
                               convert_from(m.payload, 'UTF8')::json, m.body, m.key, convert_from(m.headers, 'UTF8')::jsonb,
                               timestamptz 'epoch' + m.created_us * interval '1 microsecond', make_interval(secs => m.after),
                               m.counted, m.rejected, %(blocks)s, m.suspect, m.max_attempts, m.traceback, m.traceback_with_text)
  from unnest(%(message_id)s::uuid[], %(kind)s::text[], %(error)s::text[], %(payload)b::bytea[], %(body)b::bytea[], %(key)s::text[],
              %(headers)b::bytea[], %(created_us)s::bigint[], %(after)s::float8[], %(counted)s::boolean[],
              %(rejected)s::boolean[], %(suspect)s::boolean[], %(max_attempts)s::integer[], %(traceback)s::text[],
              %(traceback_with_text)s::text[]) with ordinality
       as m (message_id, kind, error, payload, body, key, headers, created_us, after, counted, rejected, suspect, max_attempts,
             traceback, traceback_with_text, ordinal)
 order by m.ordinal

-- name: find
-- The rows that `store` has written for these messages, each with its position. The dedupe_key is that of relay.store_failure.
select m.ordinal, o.*
  from unnest(%(keys)s::text[], %(digests)s::text[]) with ordinality as m (key, digest, ordinal)
 cross join lateral (
       select f.ctid as row_ctid, f.id, f.shard, f.run_at from relay.outbox f
        where f.sink = %(sink)s
          and f.dedupe_key = 'consumed:' || lpad(coalesce(relay.hash_of(m.key, null) & 9223372036854775807, 0)::text, 20, '0')
                             || ':from:' || %(source)s::text || ':' || %(group)s::text || ':' || m.digest
        limit 1) o

-- name: stored
select stored_jobs.ordinal from ({python_jobs/consuming/find}) stored_jobs

-- name: set_expiry
-- For messages that this transaction has stored. Users hold grants on relay.store_job_failure, so its signature must not change.
with stored_jobs as materialized ({python_jobs/consuming/find})
update relay.outbox o
   set expires_at = (select to_timestamp((%(expiries)s::float8[])[f.ordinal]) from stored_jobs f where f.row_ctid = o.ctid)
 where o.ctid = any(array(select f.row_ctid from stored_jobs f))

-- name: claim
-- Claim messages that this transaction has stored, and return each with its position. Other workers see the rows and their claim
-- together, so no lock is needed. In an ordered sink the claim is narrowed to its keys, as claims/claims/narrow_to_keys does, because
-- other workers may have the shards.
with stored_jobs as materialized (
  select stored_jobs.* from ({python_jobs/consuming/find}) stored_jobs
   where stored_jobs.run_at is null
     and (select not s.resharding and (s.shards > 0) = %(ordered)s from relay.sinks s where s.name = %(sink)s)
), claim as (
  insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids, shards, counts)
  select %(token)s::uuid, %(sink)s, %(worker)s::text || case when %(ordered)s then ' (keys only)' else '' end, clock_timestamp(),
         clock_timestamp() + make_interval(secs => %(lease)s::float8), array(select f.id from stored_jobs f order by f.shard, f.id),
         array_agg(s.shard order by s.shard) filter (where %(ordered)s), array_agg(s.messages order by s.shard) filter (where %(ordered)s)
    from (select f.shard, count(*)::integer as messages from stored_jobs f group by f.shard) s
  having count(*) > 0
)
select stored_jobs.ordinal, m.*
  from stored_jobs
 cross join lateral relay.read_batch(%(sink)s, array[stored_jobs.row_ctid], false, false, %(ordered)s, %(ordered)s) m
 order by stored_jobs.id

-- name: waiting
-- The array position and `KeyState` of each given key that is waiting. A distant retry_at alone does not mean that the key is stuck,
-- because claims/settle/unpark_waiting also sets it while the retry is ready or running.
select k.ordinal,
       coalesce((select case when s.retry_at is null or s.hold is not null then 'blocked'
                             when s.retry_at > now() + make_interval(secs => %(seconds)s::float8) and not exists (
                                    select from relay.outbox o
                                     where o.sink = s.sink and o.run_at is null and o.id = s.upto and o.key = s.key
                                       and o.shard = relay.shard_of(s.key, null, (select n.shards from relay.sinks n where n.name = s.sink)))
                             then 'stuck' end
                   from relay.stuck_keys s
                  where s.sink = %(sink)s and s.key_hash = relay.hash_of(k.key, null) and s.key = k.key), 'waiting')
  from unnest(%(keys)s::text[]) with ordinality as k (key, ordinal)
 where relay.is_key_waiting(%(sink)s, k.key)

-- name: keys
-- The key of each stored message, and each blocked key. relay.failure_prefix explains the range.
select o.key from relay.outbox o
 where o.sink = %(sink)s and o.dedupe_key between 'consumed:0' and 'consumed:a' and o.key is not null
 union all
select k.key from relay.stuck_keys k where k.sink = %(sink)s and k.retry_at is null
 limit %(rows)s

-- name: report
-- The columns of relay `r`'s report on sink `s`: the sink's name, the source sink and consumer group (if any), the measured lag, and the
-- current age of the last received message.
s.name, s.report #>> '{consumes,0}', s.report #>> '{consumes,1}', s.report ->> 'lag',
(s.report ->> 'received_seconds')::float8 + extract(epoch from clock_timestamp() - r.seen_at)::float8

-- name: reports
-- The running relays' reports on the sinks that they serve, the oldest relay first. Relays themselves use `telemetry/stats/reports`.
select {python_jobs/consuming/report}
  from relay.live_relays r
 cross join jsonb_each(r.sinks) as s (name, report)
 where s.report ->> 'waits' is null
 order by r.started_at

-- name: pauses
-- For the doctor: each sink, with the seconds for which it has been paused.
select name, extract(epoch from clock_timestamp() - paused_at)::float8 from relay.sinks

-- name: ordered_consumers
-- The ordered sinks for which a relay of this database reads a broker now.
select k.name from relay.sinks k
 where k.shards > 0 and k.paused_at is null
   and exists (select from relay.live_relays r where r.sinks -> k.name #>> '{consumes,0}' is not null)

-- name: relay_ids
-- The random suffix of each relay's name. Crashed relays are included, because a broker keeps their group membership for a while.
select split_part(r.worker, ':', -1) from relay.relays r
