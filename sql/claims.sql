-- Claims: how a worker takes messages. First claims of rows (no order), then of shards (order by key), then the separate
-- read of a large message, and the heartbeat. Run by relay/claims/. The other half is settle.sql.
--
-- Each message is compared with the holds in force, `holds`. From 100 holds on, relay.hold_of looks it up by index instead.

-- name: open_xids
-- The transactions that have an open claim, those that are running, and the first id that this snapshot does not know.
select pg_postmaster_start_time()::text,
       array(select c.created_xid from relay.open_claims(%(server)s::timestamptz, %(since)s, %(earlier)s::bigint[]) c),
       array(select pg_snapshot_xip(pg_current_snapshot())::text::bigint), pg_snapshot_xmax(pg_current_snapshot())::text::bigint

-- name: claim_rows
-- Claim messages of an unordered sink: lock the oldest ready rows that are in no claim, keep as many as fit, and insert the
-- claim. The rows themselves are not changed.
-- A concurrent claim holds the same row locks. So once the locks are ours, a second check with a new snapshot
-- (relay.claimed_since) finds what was claimed since this statement began. A row that was updated since then is invisible here,
-- and left to the next claim. If none of the locked rows is left, the result is one empty row: the caller tries again.
-- The batch is cut by size before payloads are read, but always has one message. That one comes alone and without its data if
-- it is too large, if relays died with it, or if the caller sets `apart`. Its data is read once the claim exists, so that a
-- death of the reader counts as an attempt.
-- With `chosen`, it takes the rows at these ctids instead, in that order (turns.sql). Whatever is there now must be ready.
-- With `watch`, it claims nothing if a message has a priority or a group, and returns an empty row with the shard -1.
-- `held` has the ids of existing claims. It goes through an array, which the planner takes for small and so hashes.
with holds as materialized (
  select h.id, relay.like_of(h.kind) as kind_like, h.key, h.header, h.header_values
    from relay.holds h
   where h.until > statement_timestamp() and coalesce(h.sink, %(sink)s) = %(sink)s
   limit 100
), claims as materialized (
  select c.token, c.ids
    from relay.open_claims(%(server)s::timestamptz, %(since)s, %(earlier)s::bigint[]) c
   where c.sink = %(sink)s collate "C"
), held as materialized (
  select array(select id from (select unnest(c.ids) as id from claims c) claimed where id > %(after)s) as ids,
         array(select c.token from claims c) as tokens
), turns as materialized (
  select from relay.outbox t
   where %(watch)s and t.run_at is null and (t.priority <> 'normal' or t.fair_group is not null) and t.sink collate "C" = %(sink)s
   order by coalesce(t.priority, 'normal') collate "C"
   limit 1
), picked as materialized (
  select array_agg(counted.ctid) as ctids,
         max(counted.size) filter (where counted.suspects > 0 or counted.bytes > %(bytes)s or %(apart)s) as unread
    from (select sized.ctid, sized.bytes as size,
                 row_number() over first_to_this as nth,
                 sum(sized.bytes) over first_to_this as bytes,
                 count(*) filter (where sized.suspect) over first_to_this as suspects
            from (select f.ctid,
                         case when %(apart)s
                              then coalesce(octet_length(f.body), pg_column_size(f.payload))
                                   + coalesce(pg_column_size(f.headers), 0)
                              else coalesce(octet_length(f.body),
                                            case when pg_column_compression(f.payload) is null
                                                 then pg_column_size(f.payload)
                                                 else octet_length(f.payload::text) end)
                                   + coalesce(octet_length(f.headers::text), 0) end
                         + coalesce(octet_length(f.key), 0) as bytes,
                         f.deaths >= 2 as suspect
                    from (select *
                            from (select r.ctid, r.key, r.payload, r.body, r.headers, r.deaths
                                    from relay.outbox r
                                   where %(chosen)s::tid[] is null
                                     and r.sink = %(sink)s and r.shard = 0 and r.run_at is null and r.id > %(after)s
                                     and r.id not in (select unnest(held.ids) from held)
                                   order by r.id
                                   limit %(messages)s
                                     for update of r skip locked) oldest
                           union all
                          select in_turn.*
                            from unnest(%(chosen)s::tid[]) as chosen (place)
                           cross join lateral (
                                 select r.ctid, r.key, r.payload, r.body, r.headers, r.deaths
                                   from relay.outbox r
                                  where r.ctid = chosen.place
                                    and case when r.run_at is null then r.sink = %(sink)s and r.shard = 0 end
                                    and r.id not in (select unnest(held.ids) from held)
                                    for update of r skip locked) in_turn) f
                   where (select s.paused_at is null and s.shards = 0 and not s.resharding and not exists (table turns)
                            from relay.sinks s where s.name = %(sink)s)
                   limit %(messages)s) sized
          window first_to_this as (rows unbounded preceding)) counted
   where counted.nth = 1 or (counted.bytes <= %(bytes)s and counted.suspects = 0)
), since as materialized (
  select relay.claimed_since(%(sink)s, held.tokens, %(server)s::timestamptz, %(since)s, %(earlier)s::bigint[]) as ids
    from picked cross join held
   where picked.ctids is not null
), taken as materialized (
  select o.ctid, o.id,
         case when (select unread from picked) is null then o.kind end as kind,
         case when (select unread from picked) is null then o.key end as key,
         case when (select unread from picked) is null then o.payload end as payload,
         case when (select unread from picked) is null then o.body end as body,
         case when (select unread from picked) is null then o.headers end as headers,
         o.message_id, case when o.attempts > 0 then least(o.attempts, 2147483646) + 1 end as attempt, o.created_at,
         o.prior_tokens, o.max_attempts, o.deaths, (select unread from picked) as unread, o.destination,
         case when not exists (table holds) then null
              when (select count(*) = 100 from holds) then relay.hold_of(%(sink)s, o.kind, o.key, o.headers)
              else (select h.id from holds h
                     where relay.matches(o.kind, o.key, o.headers, h.kind_like, h.key, h.header, h.header_values)
                     limit 1) end as hold,
         case when o.expires_at <= statement_timestamp() then true end as expired,
         case when o.due_at > o.created_at and o.last_error is null then o.due_at end as scheduled_for
    from relay.outbox o
   where o.ctid = any((select ctids from picked)::tid[]) and o.id not in (select unnest(since.ids) from since)
), claim as (
  insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)
  select %(token)s, %(sink)s, %(worker)s, clock_timestamp(),
         clock_timestamp() + make_interval(secs => %(lease)s), array_agg(taken.id)
    from taken
  having count(*) > 0
  returning claimed_at
)
select taken.*, (select -1::smallint from turns), null::bigint, claim.claimed_at
  from picked
  left join (taken cross join claim) on true
 where picked.ctids is not null or exists (table turns)

-- name: first_returned
-- The lowest id among the ready messages of an unordered sink that came back under an old id.
select o.id
  from relay.outbox o
 where o.sink = %(sink)s and o.shard = 0 and o.run_at is null and o.due_at is not null
 order by o.id
 limit 1

-- name: last_id
-- The last message id that was drawn, committed or not, and the server's start time.
select coalesce(pg_sequence_last_value('relay.outbox_id_seq'), 0), pg_postmaster_start_time()

-- name: writers
-- Open transactions that have written to these tables or locked rows of them. The table lock is taken before an id is drawn,
-- and released after the commit is visible. A prepared transaction has no pid.
select virtualtransaction, pid
  from pg_locks
 where locktype = 'relation' and mode in ('RowExclusiveLock', 'RowShareLock') and granted
   and database = (select oid from pg_database where datname = current_database())
   and relation = any(%(tables)s::text[]::regclass[]::oid[])

-- name: watermarks
-- Each shard's new watermark: the id before its first ready message, and no higher than `highest`.
select least((select o.id - 1
                from relay.outbox o
               where o.sink = %(sink)s and o.shard = slice.nth - 1 and o.run_at is null and o.id > slice.watermark
               order by o.id
               limit 1),
             %(highest)s)
  from unnest(%(watermarks)s::bigint[]) with ordinality as slice (watermark, nth)
 order by slice.nth

-- name: find_shards
-- Free shards with ready messages, each with its first id. In the shards that the caller has `cached`, only messages that came
-- back under an old id are searched. An index scan reads the rest of a page however few rows are wanted, so the first probe
-- covers only the range where the next id should be: on average, a shard's ids are as far apart as there are shards.
select found.shard, found.id
  from (select slice.nth - 1 as shard,
               least(
                 case when slice.nth - 1 <> all (%(cached)s::smallint[])
                      then coalesce((select o.id from relay.outbox o
                                      where o.sink = %(sink)s and o.shard = slice.nth - 1 and o.run_at is null
                                        and o.id > slice.watermark and o.id <= slice.watermark + 16 * s.shards
                                      order by o.id
                                      limit 1),
                                    (select o.id from relay.outbox o
                                      where o.sink = %(sink)s and o.shard = slice.nth - 1 and o.run_at is null
                                        and o.id > slice.watermark + 16 * s.shards
                                      order by o.id
                                      limit 1)) end,
                 (select o.id from relay.outbox o
                   where o.sink = %(sink)s and o.shard = slice.nth - 1 and o.run_at is null and o.due_at is not null
                     and o.id <= slice.watermark
                     and (select exists (select from relay.outbox r
                                          where r.sink = %(sink)s and r.run_at is null and r.due_at is not null))
                   order by o.id
                   limit 1)) as id
          from relay.sinks s
         cross join lateral unnest(%(watermarks)s::bigint[]
                                    || array_fill(0::bigint, array[greatest(0, s.shards - cardinality(%(watermarks)s::bigint[]))]))
               with ordinality as slice (watermark, nth)
         where s.name = %(sink)s and s.paused_at is null and not s.resharding and slice.nth <= s.shards
           and slice.nth - 1 <> all (array(
                 select unnest(c.shards) from relay.open_claims(%(server)s::timestamptz, %(since)s, %(earlier)s::bigint[]) c
                  where c.sink = %(sink)s collate "C"))
        offset 0) found
 where found.id is not null

-- name: lock_shards
-- Lock shards until the transaction ends. A shard that another worker is claiming is skipped, so there is no deadlock. The
-- start time identifies the server.
select shard, pg_try_advisory_xact_lock(hashtext('relay shard of ' || %(sink)s), shard) as is_locked,
       statement_timestamp() as locked_at, pg_postmaster_start_time() as server_started_at
  from unnest(%(shards)s::integer[]) as shard

-- name: read_small_shards
-- A cheaper read_shards for the usual case: small messages, and none that came back under an old id. `benchmarks/order.py`
-- measures the saving. A larger message, or one that relays died with, comes without its data; if any message came back, the
-- result is empty. The caller then runs read_shards.
-- If fewer than `few` keys are stuck, each key is first looked up in a hash table of those.
with holds as materialized (
  select h.id, relay.like_of(h.kind) as kind_like, h.key, h.header, h.header_values
    from relay.holds h
   where h.until > statement_timestamp() and coalesce(h.sink, %(sink)s) = %(sink)s
   limit 100
), stuck as materialized (
  select array(select k.key_hash from relay.stuck_keys k where k.sink = %(sink)s limit %(few)s) as hashes
)
select o.*
  from relay.sinks s
 cross join unnest(%(shards)s::smallint[], %(watermarks)s::bigint[]) as slice (shard, watermark)
 cross join lateral (
       select r.ctid, r.id, r.kind, case when size.fits then r.key end,
               case when size.fits then r.payload end,
               case when r.body is not null and size.fits then r.body end,
               case when r.headers is not null and size.fits then r.headers end,
               r.message_id, case when r.attempts > 0 then least(r.attempts, 2147483646) + 1 end, r.created_at,
               r.prior_tokens, r.max_attempts, r.deaths, null::bigint, null::text,
               case when not exists (table holds) then null
                    when (select count(*) = 100 from holds) then relay.hold_of(%(sink)s, r.kind, r.key, r.headers)
                    else (select h.id from holds h
                           where relay.matches(r.kind, r.key, r.headers, h.kind_like, h.key, h.header, h.header_values)
                           limit 1) end,
               case when r.expires_at <= statement_timestamp() then true end, null::timestamptz, slice.shard,
               case when (select hashes <> '{}' from stuck) and r.key is not null
                     and ((select cardinality(hashes) = %(few)s from stuck)
                          or relay.hash_of(r.key, null) in (select unnest(hashes) from stuck))
                    then (select k.upto from relay.stuck_keys k
                           where k.sink = %(sink)s and k.key_hash = relay.hash_of(r.key, null)
                             and k.key = r.key) end,
               null::timestamptz
          from relay.outbox r
         cross join lateral (
               select case when r.deaths >= 2 or octet_length(r.key) > %(part)s::integer then false
                           when r.body is null and r.headers is null
                           then pg_column_size(r.payload) <= %(part)s::integer and pg_column_compression(r.payload) is null
                           else coalesce(octet_length(r.body), pg_column_size(r.payload))
                                + coalesce(octet_length(r.headers::text), 0) <= %(part)s::integer
                                and pg_column_compression(r.payload) is null
                      end as fits) size
         where r.sink = %(sink)s and r.shard = slice.shard and r.run_at is null and r.id > slice.watermark
         order by r.id
         limit %(each)s) o
 where s.name = %(sink)s and s.paused_at is null and not s.resharding and slice.shard < s.shards
   and slice.shard <> all (array(
         select unnest(c.shards) from relay.open_claims(%(server)s::timestamptz, %(since)s, %(earlier)s::bigint[]) c
          where c.sink = %(sink)s collate "C"))
   and (select not exists (select from relay.outbox r
                            where r.sink = %(sink)s and r.run_at is null and r.due_at is not null))

-- name: read_shards
-- Read the oldest messages of each locked shard, as many as fit, without changing them. Sizes are summed before payloads are
-- read. Neighbours in the heap belong to different shards, so a little of many shards costs fewer pages than much of one.
-- Messages that came back under an old id lie below the watermark, and come first. As in claim_rows, there is always one
-- message, which comes alone and without its data if it is too large, if relays died with it, or if the caller sets `apart`.
-- With `key_uptos`, only those keys are read, each up to its id. `uptos` has the highest of each shard.
-- With `by_id`, each slice is one message, and they are cut by size in that order (relay/claims/priority/overtaking.py).
with holds as materialized (
  select h.id, relay.like_of(h.kind) as kind_like, h.key, h.header, h.header_values
    from relay.holds h
   where h.until > statement_timestamp() and coalesce(h.sink, %(sink)s) = %(sink)s
   limit 100
), picked as materialized (
  select array_agg(counted.place) as ctids,
         max(counted.size) filter (where counted.suspects > 0 or counted.bytes > %(bytes)s or %(apart)s) as unread
    from (select found.place, found.bytes as size,
                 row_number() over first_to_this as nth,
                 sum(found.bytes) over first_to_this as bytes,
                 count(*) filter (where found.suspect) over first_to_this as suspects
            from (select o.place, o.id, slice.nth,
                         case when %(apart)s
                              then coalesce(octet_length(o.body), pg_column_size(o.payload))
                                   + coalesce(pg_column_size(o.headers), 0)
                              else coalesce(octet_length(o.body),
                                            case when pg_column_compression(o.payload) is null
                                                 then pg_column_size(o.payload)
                                                 else octet_length(o.payload::text) end)
                                   + coalesce(octet_length(o.headers::text), 0) end
                         + coalesce(octet_length(o.key), 0) as bytes,
                         o.deaths >= 2 as suspect
                    from relay.sinks s
                   cross join unnest(%(shards)s::smallint[], %(watermarks)s::bigint[]) with ordinality
                         as slice (shard, watermark, nth)
                   cross join lateral (
                         (select r.ctid as place, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                            from relay.outbox r
                           where r.sink = %(sink)s and r.shard = slice.shard and r.run_at is null
                             and r.id > slice.watermark
                             and r.id <= coalesce((%(uptos)s::bigint[])[slice.nth], 9223372036854775807)
                             and (%(key_uptos)s::jsonb is null
                                  or r.id <= (%(key_uptos)s::jsonb ->> relay.hash_of(r.key, r.message_id)::text)::bigint)
                           order by r.id
                           limit %(each)s)
                         union all
                         (select r.ctid as place, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                            from relay.outbox r
                           where r.sink = %(sink)s and r.shard = slice.shard and r.run_at is null
                             and r.due_at is not null and r.id <= slice.watermark and not %(by_id)s
                             and r.id <= coalesce((%(uptos)s::bigint[])[slice.nth], 9223372036854775807)
                             and (%(key_uptos)s::jsonb is null
                                  or r.id <= (%(key_uptos)s::jsonb ->> relay.hash_of(r.key, r.message_id)::text)::bigint)
                           order by r.id
                           limit %(each)s)
                         order by id
                         limit %(each)s) o
                   where s.name = %(sink)s and s.paused_at is null and not s.resharding
                     and slice.shard < s.shards
                     and slice.shard <> all (array(
                           select unnest(c.shards)
                             from relay.open_claims(%(server)s::timestamptz, %(since)s, %(earlier)s::bigint[]) c
                            where c.sink = %(sink)s collate "C"))
                   limit %(messages)s) found
          window first_to_this as (order by found.nth, found.id rows unbounded preceding)) counted
   where counted.nth = 1 or (not %(apart)s and counted.bytes <= %(bytes)s and counted.suspects = 0)
)
select f.ctid, f.id,
       case when (select unread from picked) is null then f.kind end,
       case when (select unread from picked) is null then f.key end,
       case when (select unread from picked) is null then f.payload end,
       case when (select unread from picked) is null then f.body end,
       case when (select unread from picked) is null then f.headers end,
       f.message_id,
       case when f.attempts > 0 then least(f.attempts, 2147483646) + 1 end, f.created_at, f.prior_tokens, f.max_attempts,
       f.deaths, (select unread from picked), f.destination,
       case when not exists (table holds) then null
            when (select count(*) = 100 from holds) then relay.hold_of(%(sink)s, f.kind, f.key, f.headers)
            else (select h.id from holds h
                   where relay.matches(f.kind, f.key, f.headers, h.kind_like, h.key, h.header, h.header_values)
                   limit 1) end,
       case when f.expires_at <= statement_timestamp() then true end,
       case when f.due_at > f.created_at and f.last_error is null then f.due_at end, f.shard,
       case when f.key is not null and exists (select from relay.stuck_keys k where k.sink = %(sink)s)
            then (select k.upto from relay.stuck_keys k
                   where k.sink = %(sink)s and k.key_hash = relay.hash_of(f.key, null)
                     and k.key = f.key) end,
       null::timestamptz
  from relay.outbox f
 where f.ctid = any((select ctids from picked)::tid[])

-- name: claim_shards
-- Insert a claim of locked shards, with the ids of its messages: reaping counts an attempt for exactly these. Returns whether
-- the sink has a hand-over, which may hold some of them back. This snapshot is younger than the messages, and they are younger
-- than their routes, so it cannot miss one. With `watch`, it inserts and returns nothing if a message has a priority or a group.
insert into relay.claims (token, sink, shards, counts, worker, claimed_at, locked_until, ids)
select %(token)s, %(sink)s, %(shards)s::smallint[], %(counts)s::integer[], %(worker)s, statement_timestamp(),
       statement_timestamp() + make_interval(secs => %(lease)s), %(ids)s
 where (select true
          from relay.outbox t
         where %(watch)s and t.run_at is null and (t.priority <> 'normal' or t.fair_group is not null)
           and t.sink collate "C" = %(sink)s
         order by coalesce(t.priority, 'normal') collate "C"
         limit 1) is null
returning exists (select from relay.handovers h where h.new_sink = %(sink)s)

-- name: read_head
-- The kind, the key's size and the key of a message that was claimed without its data. A key that is too long is left out.
select o.kind, coalesce(octet_length(o.key), 0), case when octet_length(o.key) <= %(longest)s then o.key end
  from relay.outbox o
 where o.sink = %(sink)s and o.shard = %(shard)s and o.run_at is null and o.id = %(id)s
 limit 1

-- name: read_size
-- The bytes of such a message's payload, body, headers and key, as the client would receive them.
select coalesce(octet_length(o.body), octet_length(o.payload::text)) + coalesce(octet_length(o.headers::text), 0)
       + coalesce(octet_length(o.key), 0)
  from relay.outbox o
 where o.sink = %(sink)s and o.shard = %(shard)s and o.run_at is null and o.id = %(id)s
 limit 1

-- name: read_message
-- The data of such a message.
select o.payload, o.body, o.headers, o.key
  from relay.outbox o
 where o.sink = %(sink)s and o.shard = %(shard)s and o.run_at is null and o.id = %(id)s
 limit 1

-- name: ledger_name
-- The name of the ledger, in which a settle records deliveries. No row if no cut-over runs.
select c.ledger::text from relay.cutovers c where c.finished_at is null limit 1

-- name: extend_claims
-- The heartbeat. A token that is not returned is lost. A locked claim is being settled or reaped: it is returned as not
-- renewed, so that the other claims need not wait for it.
with renewed as (
  update relay.claims
     set locked_until = statement_timestamp() + make_interval(secs => %(lease)s)
   where ctid = any(array(select ctid from relay.claims where token = any(%(tokens)s) for update skip locked))
  returning token
)
select c.token, exists (select from renewed r where r.token = c.token)
  from relay.claims c
 where c.token = any(%(tokens)s)
