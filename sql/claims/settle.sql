-- A settle is the transaction that ends a claim and records the outcome of each message. `Queue._settle_in_steps` shows the order of the
-- statements.
--
-- Every settle runs settle_delivered, and needs nothing else if all messages were delivered. Other messages are locked with lock_rows, and
-- passed to `retry`, `dead` or `release`. Parking for a hold is in admin/holds.sql, and for a destination in destinations.sql.
--
-- In an ordered sink, later messages must not overtake a failed message of the same key:
--
-- 1. wait_messages parks the key's messages. It sets run_at to infinity, which hides them from claims.
-- 2. stick_keys records the key in relay.stuck_keys. The column `upto` is the key's send limit: messages with higher ids must wait.
-- 3. When the retry is due, maintenance runs lock_due_keys, lock_waiting and unpark_waiting. They make the key's first parked messages
--    ready, and raise the send limit.
-- 4. The settle of those messages unparks the next messages, starting with lock_stuck_keys. When none is left, the key's row is deleted.
--
-- A name in braces includes another statement. Some entries, such as `backoff` and `nth`, are only fragments for that purpose.

-- name: settle_delivered
-- End the claim, and delete its delivered messages. If the claim was reaped, the caller must write nothing more. The result includes the
-- transaction's id, which was_committed needs if the response to the commit is lost.
select relay.settle_delivered(%(ended)s::uuid, %(ctids)s, %(lowest)s::bigint, %(bits)s, %(ids)s, %(history_bytes)s::bigint,
                              %(destinations)s, %(positions)s)

-- name: regrouping
-- Move messages from a worker's claims into a new claim with the token `ended`, so that they can be settled separately. The old claims get
-- new leases. Each entry of `sources` has a claim's token, the messages to move, and the messages that remain.
-- Nothing changes if any claim lacks the messages to move, because it was reaped or an earlier try has committed. The statement that
-- includes this fragment must read `regrouped`.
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
-- Regroup and settle in one statement. The WHERE clause refers to no column, so PostgreSQL evaluates it first, which runs the regrouping.
-- relay.settle_delivered is volatile, and therefore sees the new claim.
{claims/settle/regrouping}
{claims/settle/settle_delivered} where (table regrouped)

-- name: end_claim
-- End a claim without changing its messages. Either none was sent, or the caller has already updated them.
delete from relay.claims c where c.token = %(token)s

-- name: was_committed
-- Whether a transaction has committed. No row if this server does not know it.
select coalesce(pg_xact_status(%(transaction)s::xid8) = 'committed', false)
 where %(transaction)s::xid8 < pg_snapshot_xmax(pg_current_snapshot())

-- name: await_standby
-- Wait until a commit that was_committed confirmed has reached the synchronous standby, because the original wait may have been cancelled.
-- This write makes our own commit wait for the standby, which then has all earlier commits too.
insert into relay.witnesses (worker) values (%(worker)s)
    on conflict (worker) do update set written_at = clock_timestamp()

-- name: lock_claim
-- Lock the claim before write_ledger, to wait for an earlier try of this settle that is still committing. Returns no row if the claim has
-- ended.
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
-- Lock the rows of a claim, and return their current ctids for the statements below. Rows whose sink or run_at has changed are omitted.
-- Each row is looked up by shard and id: given only the ids and stale statistics, the planner would scan a whole shard.
select outbox_row.row_ctid
  from unnest(%(shards)s::smallint[], %(ids)s::bigint[]) as message_ref (shard, id)
 cross join lateral (
       select o.ctid as row_ctid
         from relay.outbox o
        where o.sink = %(sink)s and o.shard = message_ref.shard and o.run_at is null and o.id = message_ref.id
        limit 1
          for update) outbox_row

-- name: backoff
-- The seconds until a retry: exponential backoff with full jitter. `attempts` does not yet include the attempt that has just failed. The
-- exponent is capped to prevent an overflow.
random() * least(%(max)s::float8, %(base)s::float8 * power(2, greatest(least(attempts, 60), 0)))

-- name: nth
-- The position of a message in the arrays of `failure_params`, in relay/claims/settlement.py.
array_position(%(ids)s::bigint[], id)

-- name: failure
-- The last arguments of relay.add_attempt, for the column failed_attempts.
attempts + 1::bigint, (%(reasons)s::text[])[{claims/settle/nth}], (%(tracebacks)s::text[])[{claims/settle/nth}]

-- name: error_texts
-- The new value of error_texts. Only a failure that counts as an attempt has a traceback.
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
-- Move messages to relay.dead, except that cancelled jobs are only deleted. `keep_token` is as in retry. No attempt is counted for the
-- messages in `untried`, which were not sent.
-- After a failover to a logical replica, relay.dead may already contain the id, so the message gets a new id. Its fence records refer to
-- the old id, so a random token replaces its tokens and keeps it in doubt.
with deleted as (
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
  from deleted
 where (headers ? 'relay.cancelled' and expires_at is not null) is not true

-- name: note_arrived
-- Record messages that were not sent again because the broker had them already.
with pruned as (
  delete from relay.arrived where found_at < now() - interval '1 day'
)
insert into relay.arrived (id, sink, message_id)
select id, %(sink)s, message_id from unnest(%(ids)s::bigint[], %(message_ids)s::uuid[]) as arrival (id, message_id)
    on conflict (id) do update set message_id = excluded.message_id, sink = excluded.sink, found_at = excluded.found_at

-- name: release
-- Release messages without counting an attempt. If their outcome is unknown, store the claim's token, so that the next sender can check the
-- broker's fence record. If they may have crashed the sink, increment `deaths`.
update relay.outbox
   set run_at = clock_timestamp() + make_interval(secs => nullif(%(delay)s::float8, 0)),
       deaths = case when %(died)s then least(coalesce(deaths, 0), 32766) + 1 else deaths end,
       prior_tokens = case when %(unknown)s then relay.add_token(prior_tokens, %(token)s::uuid) else prior_tokens end,
       last_error = coalesce(%(reason)s, last_error)
 where ctid = any(%(ctids)s)

-- name: wait_messages
-- Park a key's first undelivered message, and its later messages, which have no `reason`. A later message may be outside the claim, and
-- locked by a transaction that is cancelling it. Skipping that message is safe, because it is above the key's send limit.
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
         select case when message_ref.reason is not null then outbox_row.row_ctid
                     else (select b.ctid from relay.outbox b where b.ctid = outbox_row.row_ctid for update skip locked) end
           from unnest(%(shards)s::smallint[], %(ids)s::bigint[], %(reasons)s::text[]) as message_ref (shard, id, reason)
          cross join lateral (
                select o.ctid as row_ctid
                  from relay.outbox o
                 where o.sink = %(sink)s and o.shard = message_ref.shard and o.run_at is null and o.id = message_ref.id
                 limit 1) outbox_row))

-- name: stick_keys
-- Mark keys as stuck from the message `head_id` on. The CASE chooses retry_at:
-- - Now, if the entry has no reason. It only adds a message to a stuck key, but that key may have been released meanwhile.
-- - Now, if the message is neither dead nor parked, because it was cancelled while it ran.
-- - In a day, if the key waits for a destination. A probe normally releases the key earlier.
-- - After the backoff, for an ordinary failure.
-- - Null for a blocked key, which only an operator can release.
insert into relay.stuck_keys as stuck (sink, key_hash, key, upto, retry_at, reason, destination)
select distinct on (key_hash, t.key)
       %(sink)s, relay.hash_of(t.key, null) as key_hash, t.key, t.head_id - 1,
       case when t.reason is null then now()
            when case when t.blocked then (select d.id from relay.dead d where d.id = t.head_id)
                      else (select o.id from relay.outbox o
                             where o.sink = %(sink)s and relay.hash_of(o.key, null) = relay.hash_of(t.key, null)
                               and o.run_at = 'infinity' and o.id = t.head_id
                             limit 1) end is null then now()
            when t.destination is not null then clock_timestamp() + interval '1 day'
            when not t.blocked then clock_timestamp() + make_interval(secs =>
              greatest(t.after, (select {claims/settle/backoff} from (select t.attempts - 1) as previous (attempts)
                                  where t.head_id <> all(%(with_own_backoff)s::bigint[]))))
       end,
       t.reason, t.destination
  from unnest(%(keys)s::text[], %(ids)s::bigint[], %(blocked)s::boolean[], %(afters)s::float8[],
              %(attempts)s::bigint[], %(reasons)s::text[], %(destinations)s::text[])
       as t (key, head_id, blocked, after, attempts, reason, destination)
 order by key_hash, t.key, t.reason is null, t.head_id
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
-- Lock the given stuck keys in hash order, unless they are blocked or on hold. Read their parked messages in a later statement, because
-- other transactions can park more until the lock is held.
-- Statistics ignore dead rows, so the planner underestimates a full index scan. To prevent such a scan, each key is looked up separately,
-- and "is true" rules out the index stuck_keys_due.
select k.*
  from unnest(array(select distinct relay.hash_of(k, null) from unnest(%(keys)s::text[]) k order by 1)) as hashes (key_hash)
 cross join lateral (
       select k.sink, k.key_hash, k.key_digest
         from relay.stuck_keys k
        where k.sink = %(sink)s and k.key_hash = hashes.key_hash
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
-- The rows that lock_stuck_keys or lock_due_keys has locked. "offset 0" forces a separate lookup for each key.
select k.*, locked.ordinal
  from unnest(%(sinks)s::text[], %(hashes)s::bigint[], %(digests)s::bytea[]) with ordinality as locked (sink, key_hash, key_digest, ordinal)
 cross join lateral (select k.ctid as row_ctid, k.sink, k.key_hash, k.key from relay.stuck_keys k
                      where k.sink = locked.sink and k.key_hash = locked.key_hash and k.key_digest = locked.key_digest
                     offset 0) k

-- name: lock_waiting
-- Lock the oldest parked messages of each locked key. A row that another transaction is changing is returned with a null ctid, because
-- waiting for it could take long. The caller must not unpark the key's later messages. A single UPDATE would skip such a row unnoticed.
-- The CASE rechecks the ctid, because older minor versions of PostgreSQL follow an updated row to its new version without that check.
select k.ordinal, waiting.id,
       (select case when o.ctid = waiting.row_ctid then o.ctid end
          from relay.outbox o where o.ctid = waiting.row_ctid for update skip locked)
  from ({claims/settle/locked_keys}) k
 cross join lateral (
       select o.ctid as row_ctid, o.id
         from relay.outbox o
        where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.key = k.key and o.run_at = 'infinity'
        order by o.id
        limit %(messages)s) waiting

-- name: postpone_keys
-- Retry these keys in a second, because another transaction has locked their next message.
update relay.stuck_keys
   set retry_at = clock_timestamp() + interval '1 second'
 where ctid = any(array(select k.row_ctid from ({claims/settle/locked_keys}) k))

-- name: unpark_waiting
-- Unpark these messages, and raise the send limits of their keys. Delete the keys that had nothing left to unpark. `destination` is set if
-- the messages are probes.
-- Settling the last of these messages unparks the next ones, so retry_at is only a fallback in case that message is deleted by hand. The
-- subquery around the ctids stops the planner from scanning a small table sequentially.
with unparked as (
  update relay.outbox
     set run_at = null, due_at = coalesce(due_at, created_at), destination = %(destination)s::text, hold = null,
         returned_xid = pg_current_xact_id()::text::bigint
   where ctid = any(array(select unnest(%(ctids)s::tid[])))
  returning id, sink, key
), keys as materialized (
  select k.row_ctid, last_unparked.id as last_id
    from ({claims/settle/locked_keys}) k
    left join (select sink, key, max(id) as id from unparked group by sink, key) last_unparked
      on last_unparked.sink = k.sink and last_unparked.key = k.key
), advanced_keys as (
  update relay.stuck_keys k
     set upto = keys.last_id, retry_at = clock_timestamp() + interval '10 minutes', destination = null, hold = null
    from keys
   where k.ctid = keys.row_ctid and keys.last_id is not null
)
delete from relay.stuck_keys where ctid = any(array(select row_ctid from keys where last_id is null))
