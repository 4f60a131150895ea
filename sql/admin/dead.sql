-- `relay dead`: list, show, requeue and discard dead messages.

-- name: ago
-- The database's current time minus `duration`.
select (clock_timestamp() - %(duration)s::interval)::text

-- name: matches
-- The condition that the dead message `d` fits the filters.
(%(ids)s::bigint[] is null and %(message_ids)s::uuid[] is null
 or d.id = any(%(ids)s) or %(message_ids)s::uuid[] is not null and d.message_id = any(%(message_ids)s))
and (%(sink)s::text is null or d.sink = %(sink)s)
and (%(kind)s::text is null or d.kind like relay.like_of(%(kind)s))
and (%(error)s::text is null or strpos(d.error, %(error)s) > 0)
and (%(expired)s::boolean is null or d.expired = %(expired)s)
and (%(since)s::timestamptz is null or d.died_at >= %(since)s::timestamptz)
and (%(until)s::timestamptz is null or d.died_at < %(until)s::timestamptz)

-- name: count
-- The number of dead messages that match.
select count(*)
  from relay.dead d
 where {admin/dead/matches}

-- name: page
-- The next page of matching dead messages, without payloads. Text from writers is returned as bytes, because in some database
-- encodings it cannot be converted for the client.
select d.id, d.sink, convert_to(d.kind, getdatabaseencoding()), convert_to(d.key, getdatabaseencoding()), d.message_id,
       d.attempts, d.error, d.created_at, d.died_at
  from relay.dead d
 where d.id > %(after)s
   and {admin/dead/matches}
 order by d.id
 limit %(messages)s

-- name: message
-- One dead message without headers and payload. Text is returned as bytes, as in `page`.
select id, sink, convert_to(kind, getdatabaseencoding()), convert_to(key, getdatabaseencoding()), message_id,
       attempts, error, created_at, died_at, max_attempts, convert_to(dedupe_key, getdatabaseencoding()),
       coalesce(deaths, 0), coalesce(prior_tokens, '{}'), coalesce(past_errors, '{}'), coalesce(priority, 'normal')
  from relay.dead
 where id = %(id)s

-- name: headers
-- The headers of a dead message, as bytes.
select convert_to(headers::text, getdatabaseencoding()) from relay.dead where id = %(id)s

-- name: payload
-- The payload (JSON as bytes) and the body of a dead message.
select convert_to(payload::text, getdatabaseencoding()), body from relay.dead where id = %(id)s

-- name: next_message_id
-- Generate a new message_id for a row of relay.dead. The new id ends in a hash of the original id, so that relay/admin/stored_payloads.py
-- can find payloads that were stored under earlier ids. The constant in the middle marks ids that already contain this hash.
(left(gen_random_uuid()::text, 13) || '-4a6a-a1'
 || case when substr(message_id::text, 14, 8) = '-4a6a-a1' then right(message_id::text, 15)
         else left(encode(sha256(convert_to(sink, 'UTF8') || uuid_send(message_id)), 'hex'), 14) end)::uuid

-- name: requeue
-- Move dead messages back to the outbox. They keep their ids, and so their order. The trigger recomputes the shard, because the number of
-- shards may have changed. A message stays dead if a waiting message of its kind has its dedupe_key.
-- With `again`, a message gets a new message_id and loses its claim tokens, so every broker treats it as new.
-- The header relay.refused is removed, because the operator wants the message sent. So is a past expires_at, unless `keep_expiry` is set.
with batch as (
  select * from relay.dead where id = any(%(ids)s) order by id for update
), moved as (
  insert into relay.outbox (id, sink, kind, key, payload, body, headers, message_id, due_at, max_attempts, dedupe_key,
                            deaths, prior_tokens, last_error, past_errors, created_at, expires_at, copies, priority,
                            failed_attempts, error_texts)
  overriding system value
  select id, sink, kind, key, payload, body, case when headers ? 'relay.refused' then headers - 'relay.refused' else headers end,
         case when %(again)s then {admin/dead/next_message_id} else message_id end,
         clock_timestamp(), max_attempts, dedupe_key, deaths, case when not %(again)s then prior_tokens end, error,
         past_errors || format('%%s, after %%s attempts: %%s',
                               to_char(died_at at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"'), attempts, error),
         created_at, case when %(keep_expiry)s or expires_at > clock_timestamp() then expires_at end,
         case when not %(again)s then copies end, priority, failed_attempts, error_texts
    from batch
   order by id
      on conflict do nothing
  returning id, message_id
), deleted_arrivals as (
  -- Delete the records in relay.arrived from earlier requeues, so that they are not mistaken for the outcome of this requeue.
  delete from relay.arrived where id in (select id from moved)
), released as (
  -- Requeuing the message that blocks a key also releases the key. An expired message blocks nothing.
  update relay.stuck_keys k
     set retry_at = now()
    from batch b
   where k.sink = b.sink and k.key_hash = relay.hash_of(b.key, null) and k.key = b.key
     and k.retry_at is null and b.id > k.upto and not b.expired and b.id in (select id from moved)
), deleted as (
  delete from relay.dead where id = any(array(select id from moved)) returning id, sink, died_at, dedupe_key
)
select id, deleted.sink, moved.message_id, deleted.died_at, deleted.dedupe_key is not null from deleted join moved using (id) order by id

-- name: not_requeued
-- Of the messages that a requeue skipped, count those that are still dead, and those that were skipped because of their dedupe_key.
select (select count(*) from relay.dead where id = any(%(ids)s)),
       (select count(*)
          from (select from relay.dead where id = any(%(ids)s) and dedupe_key is not null for update skip locked) free)

-- name: dedupe_keys
-- For a dry run: each dead message's dedupe_key and kind as bytes, whether a duplicate waits, and whether it is in doubt itself. A
-- schedule's tick has no kind here, and yields to any pending message, as in relay.find_duplicate.
select d.sink, convert_to(d.dedupe_key, getdatabaseencoding()),
       case when not scope.is_tick then convert_to(d.kind, getdatabaseencoding()) end,
       exists (select from relay.outbox o
                where o.sink = d.sink and o.dedupe_key = d.dedupe_key and (o.expires_at > now()) is not false
                  and (scope.is_tick
                       or o.kind = d.kind and o.prior_tokens is null
                          and not exists (select from relay.claims c where c.sink = o.sink and o.id = any(c.ids)))),
       d.prior_tokens is not null
  from relay.dead d
 cross join lateral (select coalesce(d.headers ? 'relay.schedule', false)) scope (is_tick)
 where d.id = any(%(ids)s) and d.dedupe_key is not null

-- name: discard
-- Delete dead messages. Returns their ids, and the keys that they blocked, which still wait for an operator.
with deleted as (
  delete from relay.dead where id = any(%(ids)s) returning id, sink, key, expired
)
select (select array_agg(id order by id) from deleted), blocked.sink, convert_to(blocked.key, getdatabaseencoding())
  from (select) single_row
  left join (select distinct k.sink, k.key
               from relay.stuck_keys k
               join deleted on deleted.sink = k.sink and deleted.key = k.key and deleted.id > k.upto and not deleted.expired
              where k.retry_at is null) blocked on true
 order by blocked.sink, blocked.key

-- name: still_pending
-- The requeued messages that are still in the outbox. They all have `due_at` and `last_error`, so each is in outbox_returned, among the
-- retries of outbox_by_state, or in outbox_waiting.
select o.id
  from relay.outbox o
 where o.sink = any(%(sinks)s) and o.run_at is null and o.due_at is not null and o.id = any(%(ids)s)
union all
select o.id
  from relay.outbox o
 where o.sink = any(%(sinks)s) and (o.run_at is not null) is true and {admin/messages/waiting_state} = 'retrying' and o.id = any(%(ids)s)
union all
select o.id
  from relay.outbox o
 where o.sink = any(%(sinks)s) and o.run_at = 'infinity' and o.id = any(%(ids)s)

-- name: unserved
-- The given sinks that no relay delivers now, with the remedy.
select n.sink,
       case when s.name is null then 'is not configured: relay apply'
            when s.paused_at is not null then 'is paused: relay resume ' || s.name
            when exists (select from relay.live_relays) then 'is served by no relay: relay status tells why'
            else 'is served by no relay: relay run' end
  from unnest(%(sinks)s::text[]) as n (sink)
  left join relay.sinks s on s.name = n.sink
 where s.name is null or s.paused_at is not null
    or not exists (select from relay.live_relays r where r.sinks -> n.sink -> 'waits' = 'null')
 order by n.sink

-- name: requeued_fates
-- The requeued messages that are dead again, or that were not sent because they had already arrived.
select id, 'dead' from relay.dead where id = any(%(ids)s)
union all
select id, 'arrived_before' from relay.arrived where id = any(%(ids)s)

-- name: requeued_sink
-- Whether a sink has a readable history that reaches back to the requeue, has been paused ever since, and is served now.
select coalesce(%(since)s::timestamptz + s.history > now() and has_column_privilege('relay.history_batches', 'ids', 'select'), false),
       coalesce(s.paused_at <= %(since)s::timestamptz, false),
       s.paused_at is null and exists (select from relay.live_relays r where r.sinks -> s.name -> 'waits' = 'null')
  from (select) nothing
  left join relay.sinks s on s.name = %(sink)s

-- name: requeued_in_history
select unnest(h.ids) from relay.history_batches h where h.sink = %(sink)s and h.delivered_at >= %(since)s::timestamptz
intersect
select unnest(%(ids)s::bigint[])
