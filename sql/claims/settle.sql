-- The settle: one transaction that ends a claim and writes the outcome of each message. `Queue._settle_in_steps` shows the order of
-- the statements. Parking for a hold is in admin/holds.sql, and for a destination in destinations.sql.

-- name: settle_delivered
-- The start of every settle, and all of the usual one. It ends the claim and deletes the delivered messages. If the claim was
-- reaped, nothing may be written. The result has the transaction's id, for was_committed if the commit's response is lost.
select relay.settle_delivered(%(ended)s::uuid, %(ctids)s, %(lowest)s::bigint, %(bits)s, %(ids)s, %(history_bytes)s::bigint,
                              %(destinations)s, %(positions)s)

-- name: regrouping
-- Move messages out of one worker's claims into a new one with the token `ended`, and renew the leases of what remains. Each of
-- `sources` has a token, what is taken from that claim, and what remains of it. If one lacks what is to be taken, nothing changes:
-- it was reaped, or an earlier try has committed. This is the start of a statement, which must read `regrouped`.
with locked as materialized (
  select s.*, c.claimed_at
    from jsonb_to_recordset(%(sources)s)
         as s (token uuid, taken_ids bigint[], taken_shards smallint[], ids bigint[], shards smallint[], counts integer[])
   cross join lateral (select c.claimed_at from relay.claims c
                        where c.token = s.token and c.ids @> s.taken_ids and coalesce(c.shards @> s.taken_shards, true)
                          for update) c
), sources as materialized (
  select * from locked where (select count(*) from locked) = jsonb_array_length(%(sources)s)
), emptied as (
  delete from relay.claims where token = any(array(select s.token from sources s where s.ids = '{}')) returning 1
), shrunk as (
  update relay.claims c
     set (ids, shards, counts) = (select s.ids, s.shards, s.counts from sources s where s.token = c.token),
         locked_until = clock_timestamp() + make_interval(secs => %(lease)s)
   where c.token = any(array(select s.token from sources s where s.ids <> '{}'))
  returning 1
), moved as (
  insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids, shards, counts)
  select %(ended)s::uuid, %(sink)s, %(worker)s, min(claimed_at), clock_timestamp() + make_interval(secs => %(lease)s),
         %(moved_ids)s::bigint[], %(moved_shards)s::smallint[], %(moved_counts)s::integer[]
    from sources
  having count(*) > 0
  returning 1
), regrouped as materialized (
  select count(*) >= 0 as is_done from (table emptied union all table shrunk union all table moved) changed
)

-- name: regroup
{claims/settle/regrouping}
table regrouped

-- name: settle_delivered_regrouped
-- Both in one call. The condition has no column of the query, so it is checked first, and that runs the regrouping. A volatile
-- function sees what its statement has changed so far.
{claims/settle/regrouping}
{claims/settle/settle_delivered} where (table regrouped)

-- name: end_claim
-- End a claim of which nothing was sent, or whose messages the caller has dealt with.
delete from relay.claims c where c.token = %(token)s

-- name: was_committed
-- Whether a transaction has committed. No row if this server does not know it.
select coalesce(pg_xact_status(%(transaction)s::xid8) = 'committed', false)
 where %(transaction)s::xid8 < pg_snapshot_xmax(pg_current_snapshot())

-- name: await_standby
-- After was_committed. That commit may be on the primary alone, if its wait for a synchronous standby was cancelled. A transaction
-- waits for the standby only if it writes, and then the standby has all earlier commits too.
insert into relay.witnesses (worker) values (%(worker)s)
    on conflict (worker) do update set written_at = clock_timestamp()

-- name: lock_claim
-- Before write_ledger. It waits for an earlier try of the settle that is still committing. No row if the claim has ended.
select from relay.claims c where c.token = %(token)s for update

-- name: write_ledger
-- Before settle_delivered: record the delivered messages of running cut-overs in the ledger.
insert into relay.ledger (at, id, created_at, key_hash, digest, message_id, adoption, sink, kind, destination, position)
select statement_timestamp(), r.id, o.created_at, relay.hash_of(o.key, null), r.digest, o.message_id, o.adoption, %(sink)s,
       o.kind, r.destination, r.position
  from unnest(%(ids)s::bigint[], %(shards)s::smallint[], %(digests)s::bigint[], %(destinations)s::text[],
              %(positions)s::text[]) as r (id, shard, digest, destination, position)
 cross join lateral (
       select f.created_at, f.key, f.message_id, f.kind, f.headers ->> 'adopted_from' as adoption
         from relay.outbox f
        where f.sink = %(sink)s and f.shard = r.shard and f.run_at is null and f.id = r.id
        limit 1) o
 where o.adoption = any (array(select c.adoption from relay.cutovers c where c.finished_at is null))

-- name: lock_rows
-- Lock the rows of a claim, and return their current ctids, for the statements below. The shard is given because by ids alone
-- the planner reads a whole shard once statistics are stale. A row that got another sink or run_at is not found.
-- relay.settle_delivered finds moved rows in the same way.
select found.place
  from unnest(%(shards)s::smallint[], %(ids)s::bigint[]) as wanted (shard, id)
 cross join lateral (
       select o.ctid as place
         from relay.outbox o
        where o.sink = %(sink)s and o.shard = wanted.shard and o.run_at is null and o.id = wanted.id
        limit 1
          for update) found

-- name: backoff
-- The seconds until a retry: exponential backoff with full jitter. The column `attempts` counts those before the one that has just
-- failed. The exponent is capped before the power is taken.
random() * least(%(max)s::float8, %(base)s::float8 * power(2, greatest(least(attempts, 60), 0)))

-- name: nth
-- The position of a message in the arrays of `failure_params`, in relay/claims/settlement.py.
array_position(%(ids)s::bigint[], id)

-- name: failure
-- The last arguments of relay.add_attempt, for the column failed_attempts.
attempts + 1::bigint, (%(reasons)s::text[])[{claims/settle/nth}], (%(tracebacks)s::text[])[{claims/settle/nth}]

-- name: error_texts
-- The column error_texts after an attempt. Only a counted one has a traceback.
relay.add_attempt(error_texts, (%(tracebacks_with_text)s::text[])[{claims/settle/nth}] is not null, attempts + 1::bigint, null,
                  (%(tracebacks_with_text)s::text[])[{claims/settle/nth}])

-- name: retry
-- Schedule failed messages again and count the attempt.
-- `keep_token` is the claim's token if the messages may have been delivered anyway.
update relay.outbox
   set destination = null,
       attempts = least(attempts, 2147483646) + 1,
       run_at = clock_timestamp() + make_interval(secs =>
         greatest((%(afters)s::float8[])[{claims/settle/nth}],
                  case when id <> all(%(with_own_backoff)s::bigint[]) then {claims/settle/backoff} end)),
       failed_attempts = relay.add_attempt(failed_attempts, true, {claims/settle/failure}),
       error_texts = {claims/settle/error_texts},
       prior_tokens = relay.add_token(prior_tokens, %(keep_token)s::uuid),
       past_errors = relay.remember(past_errors, last_error, (%(reasons)s::text[])[{claims/settle/nth}], attempts),
       last_error = (%(reasons)s::text[])[{claims/settle/nth}]
 where ctid = any(%(ctids)s)

-- name: dead
-- Move messages to relay.dead. `keep_token` is as in retry. Messages in `untried` were not sent, and get no further attempt.
-- After a failover to a logical replica an id can occur twice; such a message gets a new id here. Fences know it by the old id
-- and would misjudge it, so it gets a random token, which keeps it in doubt. The message of a cancelled job is only deleted.
with gone as (
  delete from relay.outbox
   where ctid = any(%(ctids)s)
  returning *, (%(reasons)s::text[])[{claims/settle/nth}] as reason,
            relay.add_token(prior_tokens, %(keep_token)s::uuid) as tokens,
            (select nextval('relay.outbox_id_seq') from relay.dead d where d.id = outbox.id) as new_id
)
insert into relay.dead (id, sink, shard, kind, key, payload, body, headers, message_id, attempts, max_attempts,
                        dedupe_key, deaths, prior_tokens, error, past_errors, created_at, expires_at, copies, priority, expired,
                        failed_attempts, error_texts)
select coalesce(new_id, id), sink, shard, kind, key, payload, body, headers, message_id,
       least(attempts::bigint + case when id = any(%(untried)s::bigint[]) then 0 else 1 end, 2147483647), max_attempts,
       dedupe_key, deaths, case when new_id is null or tokens is null then tokens else array[gen_random_uuid()] end, reason,
       relay.remember(past_errors, last_error, reason, attempts), created_at, expires_at, copies, priority,
       id = any(%(expired)s::bigint[]),
       relay.add_attempt(failed_attempts, id <> all(%(untried)s::bigint[]), {claims/settle/failure}), {claims/settle/error_texts}
  from gone
 where (headers ? 'relay.cancelled' and expires_at is not null) is not true

-- name: note_arrived
-- Record messages that were not sent again because the broker had them already.
with old as (
  delete from relay.arrived where found_at < now() - interval '1 day'
)
insert into relay.arrived (id, sink, message_id)
select id, %(sink)s, message_id from unnest(%(ids)s::bigint[], %(message_ids)s::uuid[]) as found (id, message_id)
    on conflict (id) do update set message_id = excluded.message_id, sink = excluded.sink, found_at = excluded.found_at

-- name: release
-- Release messages without counting the attempt. If their outcome is unknown, the token is stored, so that the next sender can
-- ask the broker about it. If they may have crashed the sink, a death is counted.
update relay.outbox
   set run_at = clock_timestamp() + make_interval(secs => nullif(%(delay)s::float8, 0)),
       deaths = case when %(died)s then least(coalesce(deaths, 0), 32766) + 1 else deaths end,
       prior_tokens = case when %(unknown)s then relay.add_token(prior_tokens, %(token)s::uuid) else prior_tokens end,
       last_error = coalesce(%(reason)s, last_error)
 where ctid = any(%(ctids)s)

-- name: wait_messages
-- Park the first undelivered message of a key and those behind it. The latter may be outside the claim, so an open transaction
-- may be cancelling one. That one is skipped, and stays ready above the id up to which its key may be sent.
update relay.outbox
   set run_at = 'infinity',
       destination = null,
       attempts = least(attempts, 2147483646) + (%(counts)s::integer[])[{claims/settle/nth}],
       failed_attempts = relay.add_attempt(failed_attempts, (%(counts)s::integer[])[{claims/settle/nth}] = 1, {claims/settle/failure}),
       error_texts = {claims/settle/error_texts},
       prior_tokens = relay.add_token(prior_tokens, (%(keep_token)s::uuid[])[{claims/settle/nth}]),
       past_errors = relay.remember(past_errors, last_error, coalesce((%(reasons)s::text[])[{claims/settle/nth}], last_error), attempts),
       last_error = coalesce((%(reasons)s::text[])[{claims/settle/nth}], last_error)
 where ctid = any(array(
         select case when wanted.reason is not null then found.place
                     else (select b.ctid from relay.outbox b where b.ctid = found.place for update skip locked) end
           from unnest(%(shards)s::smallint[], %(ids)s::bigint[], %(reasons)s::text[]) as wanted (shard, id, reason)
          cross join lateral (
                select o.ctid as place
                  from relay.outbox o
                 where o.sink = %(sink)s and o.shard = wanted.shard and o.run_at is null and o.id = wanted.id
                 limit 1) found))

-- name: stick_keys
-- Mark keys as stuck from an id on, until `retry_at`. A blocked key has no retry_at: only an operator releases it. An entry
-- without a reason is a further message of a key that is stuck already; if that key was unparked meanwhile, it is stuck again
-- and due at once. A key that waits for a destination goes on when that is available, and is retried once a day in any case.
-- A key does not wait for a message that was cancelled while it ran, and so is neither dead nor parked now.
insert into relay.stuck_keys as stuck (sink, key_hash, key, upto, retry_at, reason, destination)
select distinct on (key_hash, t.key)
       %(sink)s, relay.hash_of(t.key, null) as key_hash, t.key, t.first - 1,
       case when t.reason is null then now()
            when case when t.blocked then (select d.id from relay.dead d where d.id = t.first)
                      else (select o.id from relay.outbox o
                             where o.sink = %(sink)s and relay.hash_of(o.key, null) = relay.hash_of(t.key, null)
                               and o.run_at = 'infinity' and o.id = t.first
                             limit 1) end is null then now()
            when t.destination is not null then clock_timestamp() + interval '1 day'
            when not t.blocked then clock_timestamp() + make_interval(secs =>
              greatest(t.after, (select {claims/settle/backoff} from (select t.attempts - 1) as previous (attempts)
                                  where t.first <> all(%(with_own_backoff)s::bigint[]))))
       end,
       t.reason, t.destination
  from unnest(%(keys)s::text[], %(ids)s::bigint[], %(blocked)s::boolean[], %(afters)s::float8[],
              %(attempts)s::bigint[], %(reasons)s::text[], %(destinations)s::text[])
       as t (key, first, blocked, after, attempts, reason, destination)
 order by key_hash, t.key, t.reason is null, t.first
    on conflict (sink, key_hash, key_digest) do update
   set upto = least(stuck.upto, excluded.upto),
       retry_at = case when stuck.retry_at is null then null
                       when excluded.reason is not null then excluded.retry_at
                       when excluded.upto < stuck.upto then now()
                       else stuck.retry_at end,
       destination = case when stuck.retry_at is null then null
                          when excluded.reason is not null then excluded.destination
                          when excluded.upto < stuck.upto then null
                          else stuck.destination end,
       hold = case when excluded.reason is null and excluded.upto >= stuck.upto then stuck.hold end,
       reason = case when stuck.retry_at is null then stuck.reason else coalesce(excluded.reason, stuck.reason) end

-- name: lock_stuck_keys
-- Lock those of these keys that are stuck, unless they are blocked or on hold. A later statement must read their parked
-- messages: until the row is locked, other transactions may add some. Keys are locked in the order of their hashes.
-- Statistics count no dead rows, so the planner would take a scan of a whole index for cheap. Each key therefore gets a lookup of
-- its own, and "is true" rules out the index stuck_keys_due.
select k.*
  from unnest(array(select distinct relay.hash_of(k, null) from unnest(%(keys)s::text[]) k order by 1)) as wanted (key_hash)
 cross join lateral (
       select k.sink, k.key_hash, k.key_digest
         from relay.stuck_keys k
        where k.sink = %(sink)s and k.key_hash = wanted.key_hash
          and (k.key = any(%(keys)s::text[]) and k.retry_at is not null and k.hold is null) is true
        order by k.key_digest
          for update) k

-- name: lock_due_keys
-- Like lock_stuck_keys, for the keys whose backoff is over. Run by maintenance, not by a settle.
select sink, key_hash, key_digest
  from relay.stuck_keys
 where retry_at >= {maintenance/floors/due_from} and retry_at <= now() and sink <> all(array(select name from relay.sinks where resharding))
 order by retry_at
 limit %(keys)s
   for update skip locked

-- name: locked_keys
-- The rows of the keys that one of the two statements above has locked, each by a lookup of its own.
select k.*, locked.nth
  from unnest(%(sinks)s::text[], %(hashes)s::bigint[], %(digests)s::bytea[]) with ordinality as locked (sink, key_hash, key_digest, nth)
 cross join lateral (select k.ctid as place, k.sink, k.key_hash, k.key from relay.stuck_keys k
                      where k.sink = locked.sink and k.key_hash = locked.key_hash and k.key_digest = locked.key_digest
                     offset 0) k

-- name: lock_waiting
-- Lock the parked messages with the lowest ids of each locked key. This is a statement of its own because an update would skip
-- a row that is being changed. Such a row is returned without a ctid, and nothing behind it may be unparked. Waiting for it
-- could take long: an open transaction may be cancelling it. The ctid is compared again because older minor versions of
-- PostgreSQL follow an updated row to its new place without that check.
select k.nth, waiting.id,
       (select case when o.ctid = waiting.place then o.ctid end
          from relay.outbox o where o.ctid = waiting.place for update skip locked)
  from ({claims/settle/locked_keys}) k
 cross join lateral (
       select o.ctid as place, o.id
         from relay.outbox o
        where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.key = k.key and o.run_at = 'infinity'
        order by o.id
        limit %(messages)s) waiting

-- name: postpone_keys
-- Retry soon those locked keys whose next message another transaction has locked.
update relay.stuck_keys
   set retry_at = clock_timestamp() + interval '1 second'
 where ctid = any(array(select k.place from ({claims/settle/locked_keys}) k))

-- name: unpark_waiting
-- Unpark these messages of locked keys, and delete the keys that have no parked message left. Probes of a destination get its
-- name. The settle of the last unparked message unparks the next ones; `retry_at` matters only if somebody deletes that message
-- by hand. The ctids go through a subquery, or the planner would scan all of a small table.
with next as (
  update relay.outbox
     set run_at = null, due_at = coalesce(due_at, created_at), destination = %(destination)s::text, hold = null,
         returned_xid = pg_current_xact_id()::text::bigint
   where ctid = any(array(select unnest(%(ctids)s::tid[])))
  returning id, sink, key
), keys as materialized (
  select k.place, last.id as last_id
    from ({claims/settle/locked_keys}) k
    left join (select sink, key, max(id) as id from next group by sink, key) last on last.sink = k.sink and last.key = k.key
), moved as (
  update relay.stuck_keys k
     set upto = keys.last_id, retry_at = clock_timestamp() + interval '10 minutes', destination = null, hold = null
    from keys
   where k.ctid = keys.place and keys.last_id is not null
)
delete from relay.stuck_keys where ctid = any(array(select place from keys where last_id is null))
