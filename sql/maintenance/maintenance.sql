-- Periodic tasks that any relay can run for the whole database: reaping expired claims, promoting scheduled messages, expiring messages,
-- and maintaining partitions and replica identities. Run by relay/maintenance/.
--
-- Two patterns recur. A statement first locks a limited number of rows with SKIP LOCKED, and then changes them by ctid, so that relays
-- never wait for each other. And a scan starts at a *floor* (see floors.sql), below which the index has only dead entries.

-- name: expired_claims
select c.token from relay.open_claims(%(server)s::timestamptz, %(since)s, %(older_xids)s::bigint[]) c where c.locked_until < now()

-- name: lock_expired_claim
select token, sink, shards, counts, worker, ids
  from relay.claims
 where locked_until < now()
   and token = any(array({maintenance/maintenance/expired_claims}))
 order by locked_until
 limit 1
   for update skip locked

-- name: reap_rows
-- Count an attempt and a crash (`deaths`) for the messages of an expired claim, and store its token because their outcome is unknown. A
-- message without attempts left goes to relay.dead at its next claim, because only a worker can check the broker's fence and update the
-- message's key. `ctids` come from lock_rows in claims/settle.sql.
update relay.outbox
   set attempts = least(attempts, 2147483646) + 1,
       deaths = least(coalesce(deaths, 0), 32766) + 1,
       prior_tokens = relay.add_token(prior_tokens, %(token)s::uuid),
       failed_attempts = relay.add_attempt(failed_attempts, true, attempts + 1::bigint, %(reason)s, null),
       past_errors = relay.remember(past_errors, last_error, %(reason)s, attempts),
       last_error = %(reason)s
 where ctid = any(%(ctids)s)

-- name: promote
-- Make due scheduled messages ready. It compares with now() because clock_timestamp() could not use the index.
update relay.outbox
   set due_at = run_at, run_at = null, returned_xid = pg_current_xact_id()::text::bigint
 where ctid = any(array(
         select ctid from relay.outbox
          where run_at >= {maintenance/floors/due_from} and run_at <= now() and run_at < 'infinity'
            and sink <> all(array(select name from relay.sinks where resharding))
          order by run_at
          limit %(messages)s
            for update skip locked))

-- name: promote_each_sink
-- As `promote`, for the first `each` scheduled and retrying messages of every sink. It reads the index outbox_by_state.
update relay.outbox
   set due_at = run_at, run_at = null, returned_xid = pg_current_xact_id()::text::bigint
 where ctid = any(array(
         select due.row_ctid
           from unnest(array(select name from relay.sinks where not resharding)) as sink_names (sink)
          cross join unnest('{later,retrying}'::text[]) as states (state)
          cross join lateral (
                select o.ctid as row_ctid
                  from relay.outbox o
                 where (o.run_at is not null) is true and o.sink = sink_names.sink
                   and o.run_at >= {maintenance/floors/due_from} and o.run_at <= now()
                   and {admin/messages/waiting_state} = states.state
                 order by o.run_at
                 limit %(each)s
                   for update skip locked) due))

-- name: next_due
-- Returns three values, so that an idle relay needs only one query:
-- 1. The seconds until the next scheduled message, schedule, stuck key or probe of a destination is due.
-- 2. The rows of relay.destinations, as JSON.
-- 3. The time before which no message or key is due.
-- ORDER BY with LIMIT replaces min(), which reads all rows if the planner expects no match, as it does for an outbox with one sink.
select date_part('epoch', least(
         earliest.at,
         ({admin/schedules/next_due}),
         (select min(retry_at) from relay.destinations
           where sink = any(array(select name from relay.sinks where paused_at is null and not resharding))))) - date_part('epoch', now()),
       (select json_agg(json_build_array(d.sink, d.destination, d.reason, d.failures, d.retry_at is null))
          from unnest(array(select name from relay.sinks)) as candidate (sink)
         cross join lateral (select * from relay.destinations k where k.sink = candidate.sink order by k.destination limit 1000) d),
       date_part('epoch', least(earliest.at, now()))
  from (select least(
          (select run_at from relay.outbox
            where run_at >= {maintenance/floors/due_from} and run_at < {maintenance/floors/due_until} and run_at < 'infinity'
              and sink <> all(array(select name from relay.sinks where resharding))
            order by run_at limit 1),
          (select retry_at from relay.stuck_keys
            where retry_at >= {maintenance/floors/due_from} and retry_at < {maintenance/floors/due_until}
              and sink <> all(array(select name from relay.sinks where resharding))
            order by retry_at limit 1)) as at
        offset 0) earliest

-- name: ended_holds
-- The holds that have ended. A settle can park messages for a hold that was just deleted, so a skip scan also collects the hold ids from
-- messages and keys.
with recursive message_holds (hold) as (
  select min(o.hold) from relay.outbox o
   union all
  select (select min(o.hold) from relay.outbox o where o.hold > previous.hold) from message_holds previous where previous.hold is not null
), key_holds (hold) as (
  select min(k.hold) from relay.stuck_keys k
   union all
  select (select min(k.hold) from relay.stuck_keys k where k.hold > previous.hold) from key_holds previous where previous.hold is not null
)
select candidate.hold
  from (table message_holds union table key_holds union select h.id from relay.holds h where h.until <= now()) candidate
 where candidate.hold is not null
   and not exists (select from relay.holds h where h.id = candidate.hold and h.until > now())

-- name: is_expired
-- The condition that the row `o` of relay.outbox has expired, above the floor.
o.expires_at >= to_timestamp(%(expiring_from)s::float8 - 0.001) and o.expires_at <= now() and o.prior_tokens is null

-- name: any_expired
-- A cheap check for idle relays, which needs no transaction block and locks no row.
select exists (select from relay.outbox o where {maintenance/maintenance/is_expired})

-- name: lock_expired_messages
-- Lock expired messages that are in no claim. The sizes let the caller bound the bytes that it copies.
select o.ctid, o.id, o.sink, coalesce(pg_column_size(o.payload), pg_column_size(o.body))::bigint
                             + coalesce(pg_column_size(o.headers), 0) + coalesce(pg_column_size(o.key), 0)
  from relay.outbox o
 where {maintenance/maintenance/is_expired}
   and o.id not in (select unnest(array(select unnest(c.ids) from ({maintenance/floors/claims}) c)))
 order by o.expires_at
 limit %(messages)s
   for update of o skip locked

-- name: wake_keys
-- A stuck key waits for the retry of its first message. If that message was withdrawn, for example cancelled, the key is due at once. A
-- blocked key stays blocked. Each handled row of relay.withdrawn is deleted. If a settle has locked its key, it stays for the next run.
with withdrawals as materialized (
  select w.nth, w.sink, w.key_hash, w.id,
         (select count(*) from relay.stuck_keys k where k.sink = w.sink and k.key_hash = w.key_hash) as keys,
         array(select k.ctid from relay.stuck_keys k where k.sink = w.sink and k.key_hash = w.key_hash
                  for update skip locked) as locked
    from (select * from relay.withdrawn order by nth limit %(messages)s for update skip locked) w
), woken as (
  update relay.stuck_keys
     set retry_at = now()
   where retry_at is not null
     and ctid = any(array(
           select unnest(n.locked) from withdrawals n
            where (select o.id from relay.outbox o
                    where o.sink = n.sink and relay.hash_of(o.key, null) = n.key_hash and o.run_at = 'infinity' and o.id < n.id
                    limit 1) is null))
)
delete from relay.withdrawn where nth = any(array(select nth from withdrawals where keys = cardinality(locked)))

-- name: ledger_partitions
select relay.keep_ledger()::text where exists (select from relay.cutovers)

-- name: prune_ledger
-- Delete up to `rows` rows that no running cut-over needs. Returns their number.
with moves as (
  delete from relay.moves
   where ctid = any (array(
           select old.ctid
             from relay.cutovers c
            cross join lateral (select m.ctid from relay.moves m
                                 where m.adoption = c.adoption and m.at < coalesce(c.finished_at, c.started_at)
                                 limit %(rows)s for update skip locked) old))
  returning 1
), copies as (
  delete from relay.shadow_jobs
   where ctid = any (array(
           select s.ctid from relay.shadow_jobs s
            where s.adoption <> all (array(select c.adoption from relay.cutovers c where c.shadow))
            limit %(rows)s for update skip locked))
  returning 1
)
select (select count(*) from moves) + (select count(*) from copies)

-- name: history_partitions
-- Create and drop partitions of the history. Returns true if more is left to do.
select relay.keep_history()

-- name: missing_identities
-- The tables that need replica identity full and lack it. The view relay.identities shows that too, but reads all of pg_class.
select from relay.publications() p
 where (select c.relreplident not in ('f', 'i') from pg_class c where c.oid = p.published)
   and (p.is_filtered or (select true from pg_index i where i.indrelid = p.published and i.indisprimary) is null)

-- name: set_identities
-- Correct the replica identity of one table. Returns true on success, false if the table is locked, null if another session is doing the
-- same, and no row if all identities are correct. With `back`, an unneeded full identity is also reset.
select relay.set_identities(back => %(back)s)
 where exists ({maintenance/maintenance/missing_identities})
    or %(back)s and exists (select from relay.identities i where i.is_full and not i.needs_full)

-- name: stalled_sessions
-- The relay sessions that hold locks while they wait for their client. Returns the pid, the sink (for a worker's session), and the seconds
-- since the last state change. A session with a custom application_name is recognized by its claim query.
select a.pid, substring(a.application_name from '^outbox-relay ([a-z0-9_-]+)/') as sink,
       date_part('epoch', clock_timestamp() - a.state_change) as seconds, a.usesysid
  from pg_stat_activity a
 where case when a.datname = current_database() and a.wait_event in ('ClientWrite', 'ClientRead') and a.xact_start is not null
                 and (starts_with(a.application_name, 'outbox-relay ')
                      or a.query ~ '^select [*]\s+from relay[.](take|claim)_(rows|shards)[(]')
            then a.backend_xid is not null or a.pid in (select l.pid from pg_locks l where l.locktype = 'advisory') end

-- name: end_stalled_sessions
-- Terminate this role's stalled sessions once they have waited for longer than their sink's lease, or `timeout` seconds if it is unknown.
select s.pid, s.sink, s.seconds
  from ({maintenance/maintenance/stalled_sessions}) s
 where case when s.seconds > coalesce((%(leases)s::jsonb -> s.sink)::float8, %(timeout)s) and pg_has_role(s.usesysid, 'usage')
            then pg_terminate_backend(s.pid) end
