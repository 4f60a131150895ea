-- `relay erase`: deletes messages from the outbox, the dead messages and the history. Run by relay/admin/erase.py.

-- name: begin
-- The last allocated id and the current time. Messages that are written after this point are not erased.
select coalesce(pg_sequence_last_value('relay.outbox_id_seq'), 0), clock_timestamp()::text

-- name: microseconds
select (extract(epoch from %(began)s::timestamptz) * 1000000)::bigint

-- name: last_batch
select coalesce(max(batch), 0) from relay.history_batches where %(sink)s::text is null or sink = %(sink)s

-- name: next_batches
-- The range of history batches after `after` that the next step searches. It has at least one batch, and ends when the searched arrays
-- reach `bytes`. pg_column_size returns their sizes without reading them.
select min(batch), max(batch)
  from (select batch, sum(bytes) over (order by batch rows unbounded preceding) - bytes as bytes_before
          from (select batch, pg_column_size(message_ids) + pg_column_size(keys)
                              + case when %(header)s::text is null then 0 else pg_column_size(headers) end as bytes
                  from relay.history_batches
                 where batch > %(after)s and batch <= %(upto)s and (%(sink)s::text is null or sink = %(sink)s)
                 order by batch
                 limit %(batches)s) oldest) running_totals
 where bytes_before < %(bytes)s

-- name: undelivered_ids
-- The message_ids of the pending and dead messages with these row ids or jids.
select distinct message_id
  from (select id, message_id from relay.outbox union all select id, message_id from relay.dead) m
 where id = any(%(ids)s::bigint[]) or %(jids)s::bytea[] <> '{}' and substr(uuid_send(message_id), 1, 12) = any(%(jids)s::bytea[])

-- name: delivered_ids
-- Like undelivered_ids, for a range of history batches.
select m.message_id
  from relay.history_batches b
 cross join lateral unnest(b.ids, b.message_ids) as m (id, message_id)
 where b.batch between %(lowest)s and %(highest)s and (%(jids)s::bytea[] <> '{}' or b.ids && %(ids)s::bigint[])
   and (m.id = any(%(ids)s::bigint[]) or substr(uuid_send(m.message_id), 1, 12) = any(%(jids)s::bytea[]))

-- name: is_selected
(%(message_ids)s::uuid[] is null or s.message_id = any(%(message_ids)s::uuid[]))
and (%(sink)s::text is null or s.sink = %(sink)s)
and relay.matches(s.kind, s.key, s.headers, relay.like_of(%(kind)s), %(key)s, %(header)s, %(header_values)s::text[]::jsonb[])
and (s.id <= %(last)s or s.created_at < %(began)s::timestamptz)

-- name: find
-- Find matching messages in the history batches `lowest` to `highest`, or among pending and dead messages if those bounds are null. Returns
-- a row per location and sink, with the count, and the ids, addresses and message_ids of up to `most` messages. An address is a ctid or a
-- batch number. No payload is read. A replayed copy has a new id, but still matches by its original created_at.
with stored as not materialized (
  select 'pending' as store, o.sink, o.id, o.ctid::text as address, o.message_id, o.kind, o.key, o.headers, o.created_at
    from relay.outbox o
   where %(lowest)s::bigint is null
  union all
  select 'dead', d.sink, d.id, null, d.message_id, d.kind, d.key, d.headers, d.created_at
    from relay.dead d
   where %(lowest)s::bigint is null
  union all
  select 'history', b.sink, m.id, b.batch::text, m.message_id, m.kind, m.key, m.headers, m.created_at
    from relay.history_batches b
   cross join lateral (
         select unnest(b.ids) as id, unnest(b.message_ids) as message_id, unnest(b.kinds) as kind, unnest(b.keys) as key,
                unnest(case when %(header)s::text is not null then b.headers end) as headers,
                unnest(b.created_ats) as created_at) m
   where b.batch between %(lowest)s::bigint and %(highest)s::bigint
     and (%(message_ids)s::uuid[] is null or b.message_ids && %(message_ids)s::uuid[])
     and (%(key)s::text is null or %(key)s::text = any(b.keys))
)
select s.store, s.sink, count(*),
       (array_agg(s.id))[:%(most)s], (array_agg(s.address))[:%(most)s], (array_agg(s.message_id))[:%(most)s]
  from stored s
 where {admin/erase/is_selected}
 group by s.store, s.sink
 order by s.sink, array_position(array['pending', 'dead', 'history'], s.store)

-- name: owners
-- For each message whose message_id is in `shared`, return whether it is selected for erasure, and the SHA-256 of its content. This
-- searches the same tables as `find`.
with stored as (
  select sink, id, message_id, kind, key, headers, created_at, payload::text, body from relay.outbox where %(lowest)s::bigint is null
  union all
  select sink, id, message_id, kind, key, headers, created_at, payload::text, body from relay.dead where %(lowest)s::bigint is null
  union all
  select b.sink, m.*
    from relay.history_batches b
   cross join lateral unnest(b.ids, b.message_ids, b.kinds, b.keys, b.headers, b.created_ats, b.payloads::text[], b.bodies) m
   where b.batch between %(lowest)s::bigint and %(highest)s::bigint and b.message_ids && %(shared)s::uuid[]
)
select s.sink, s.message_id, ({admin/erase/is_selected}) is true,
       encode(sha256(coalesce(convert_to(s.payload, getdatabaseencoding()), s.body)), 'hex')
  from stored s
 where s.message_id = any(%(shared)s::uuid[])

-- name: lock_pending
-- Lock the messages that still have these ctids. The next search finds any messages that have moved or are locked.
select o.ctid, o.id
  from relay.outbox o
 where o.ctid = any(%(addresses)s::text[]::tid[]) and o.id in (select unnest(%(ids)s::bigint[])) is true
   for update skip locked

-- name: delete_pending
-- After admin/messages/unclaimed and admin/messages/withdraw. Returns what `scrub_keys` and `record_withdrawn` need.
delete from relay.outbox where ctid = any(%(ctids)s)
returning id, relay.hash_of(key, null), hashtextextended(last_error, 0), headers ->> 'adopted_from'

-- name: delete_dead
-- Returns the same as `delete_pending`.
delete from relay.dead where id = any(%(ids)s) and sink = %(sink)s
returning id, relay.hash_of(key, null), hashtextextended(error, 0), headers ->> 'adopted_from'

-- name: record_withdrawn
-- Record erased jobs of running cut-overs as taken back, or `relay verify` would report them as lost.
insert into relay.moves (adoption, ids)
select erased.adoption, array_agg(erased.id)
  from unnest(%(ids)s::bigint[], %(adoptions)s::text[]) as erased (id, adoption)
 where erased.adoption in (select c.adoption from relay.cutovers c where c.finished_at is null)
 group by erased.adoption

-- name: lock_keys
-- Lock the stuck keys of the deleted messages. A later statement must read their parked messages: until a row is locked, other
-- transactions may add some.
select k.key_hash, k.retry_at is null
  from relay.stuck_keys k
 where k.sink = %(sink)s and k.key_hash = any(%(hashes)s::bigint[])
 order by k.key_hash, k.key_digest
   for update

-- name: scrub_keys
-- A stuck key has a copy of its first message's error, which may quote the payload.
update relay.stuck_keys k
   set reason = 'its first message was erased'
 where k.sink = %(sink)s and k.key_hash = any(%(hashes)s::bigint[]) and hashtextextended(k.reason, 0) = any(%(errors)s::bigint[])
   and k.destination is null and k.hold is null

-- name: delete_keys
-- Delete the locked keys that have no messages left, because their rows contain the key's text. Returns their hashes.
with locked as materialized (
  select k.key_hash, k.key_digest, k.key, k.upto
    from relay.stuck_keys k
   where k.sink = %(sink)s and k.key_hash = any(%(hashes)s::bigint[])
     and not exists (select from relay.outbox o
                      where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.key = k.key
                        and o.run_at = 'infinity')
), used as materialized (
  select o.key from relay.outbox o where o.sink = %(sink)s and o.run_at is null and o.key in (select key from locked)
   union
  select d.key from relay.dead d join locked on locked.key = d.key and d.id > locked.upto where d.sink = %(sink)s and not d.expired
)
delete from relay.stuck_keys k
 using locked
 where k.sink = %(sink)s and k.key_hash = locked.key_hash and k.key_digest = locked.key_digest
   and locked.key not in (select key from used)
returning k.key_hash

-- name: keys_named
-- The stuck keys with this text, which may have no message left at all.
select k.sink, k.key_hash
  from relay.sinks s
  join relay.stuck_keys k on k.sink = s.name and k.key_hash = relay.hash_of(%(key)s::text, null) and k.key = %(key)s
 where %(sink)s::text is null or s.name = %(sink)s

-- name: lock_batches
-- Lock history batches, and count the messages to erase in each. `addresses` and `ids` are parallel arrays of batch numbers and ids. An id
-- alone is ambiguous, because ids can repeat after a restore that omitted the sequence.
select (select count(*)
          from unnest(%(addresses)s::text[]::bigint[], %(ids)s::bigint[]) as erased (batch, id)
         where erased.batch = b.batch and erased.id = any(b.ids))
  from relay.history_batches b
 where b.sink = %(sink)s and b.batch = any(%(addresses)s::text[]::bigint[])
 order by b.batch
   for update

-- name: delete_batches
delete from relay.history_batches b
 where b.sink = %(sink)s and b.batch = any(%(addresses)s::text[]::bigint[])
   and b.ids <@ array(select erased.id from unnest(%(addresses)s::text[]::bigint[], %(ids)s::bigint[]) as erased (batch, id)
                       where erased.batch = b.batch)

-- name: rewrite_batches
-- After `delete_batches`: take the messages out of every array of the remaining batches.
update relay.history_batches b
   set (ids, message_ids, kinds, keys, payloads, bodies, headers, max_attempts, created_ats, transactions, destinations,
        positions, bytes) = (
         select array_agg(m.id), array_agg(m.message_id), array_agg(m.kind), array_agg(m.key), array_agg(m.payload),
                array_agg(m.body), array_agg(m.headers), array_agg(m.max_attempts), array_agg(m.created_at),
                array_agg(m.transaction), array_agg(m.destination), array_agg(m.position),
                sum(coalesce(octet_length(m.payload::text), octet_length(m.body), 0)
                    + coalesce(octet_length(m.headers::text), 0) + coalesce(octet_length(m.key), 0))
           from unnest(b.ids, b.message_ids, b.kinds, b.keys, b.payloads, b.bodies, b.headers, b.max_attempts, b.created_ats,
                       b.transactions, b.destinations, b.positions)
                as m (id, message_id, kind, key, payload, body, headers, max_attempts, created_at, transaction, destination,
                      position)
          where m.id <> all(erased.ids)),
       failures = nullif(b.failures - erased.ids::text[], '{}')
  from (select batch, array_agg(id) as ids
          from unnest(%(addresses)s::text[]::bigint[], %(ids)s::bigint[]) as pair (batch, id)
         group by batch) erased
 where b.sink = %(sink)s and b.batch = any(%(addresses)s::text[]::bigint[]) and b.batch = erased.batch

-- name: await_replays
-- Wait for replay steps that may be copying erased messages. Each step locks its row of relay.replays before it reads any message.
select from relay.replays where finished_at is null for share

-- name: erased_values
-- The key and the header's value, as text.
select %(key)s::text union all select unnest(%(header_values)s::text[]::jsonb[]) #>> '{}'

-- name: action_has_value
-- The condition that an operator entered an erased value for the action `a`. A header's values are stored as JSON texts.
(a.filter ->> 'key' in ({admin/erase/erased_values})
 or a.filter ->> 'error' in ({admin/erase/erased_values})
 or exists (select from jsonb_path_query(a.chosen, '$.filters.header_values[*]') as stored (value)
             where (stored.value #>> '{}')::jsonb #>> '{}' in ({admin/erase/erased_values})))

-- name: mentions
-- Count the actions, holds and replays in whose filter an operator entered an erased value.
select 'relay.actions', count(*) from relay.actions a where {admin/erase/action_has_value} having count(*) > 0
union all
select 'relay.holds', count(*)
  from relay.holds h
 where h.key in ({admin/erase/erased_values}) or h.header_values[1] #>> '{}' in ({admin/erase/erased_values})
having count(*) > 0
union all
select 'relay.replays', count(*) from relay.replays r where r.key in ({admin/erase/erased_values}) having count(*) > 0

-- name: delete_actions
-- An unfinished action needs its filter. The audit log keeps the record of the others.
delete from relay.actions a where (a.finished_at is not null or a.confirmed_at is null) and {admin/erase/action_has_value}

-- name: scrub_replays
update relay.replays r set key = null, command = 'relay replay' where r.finished_at is not null and r.key in ({admin/erase/erased_values})

-- name: begin_reserved
select clock_timestamp()::text, (select max(id) from relay.shadow_jobs)

-- name: reserved
-- The number of reserved jobs and shadow jobs that are left of those at `begin_reserved`.
select (select count(*) from relay.reserved_jobs where reserved_at <= %(began)s::timestamptz)
       + (select count(*) from relay.shadow_jobs where id <= %(last)s::bigint)

-- name: old_statistics
-- The tables whose planner statistics still contain values from columns that ANALYZE now skips. pg_stats shows only the columns that this
-- role may read.
select distinct format('relay.%I', s.tablename)
  from pg_stats s
  join pg_class c on c.relnamespace = 'relay'::regnamespace and c.relname = s.tablename
  join pg_attribute a on a.attrelid = c.oid and a.attname = s.attname
 where s.schemaname = 'relay' and a.attstattarget = 0
   and num_nonnulls(s.most_common_vals, s.histogram_bounds, s.most_common_elems) > 0
 order by 1
