-- Priority and fairness: which messages of a backlog the next claim should take. Run by relay/claims/priority/.
-- These statements only read. The claim that follows (claims.sql) checks each message again.
--
-- Messages with a priority or a group are in the index outbox_turns, and also in outbox_keys if they have a key. The statements must repeat
-- the expressions and predicates of those indexes exactly. "Ordinary" messages have neither a priority nor a group.
-- A `level` is a zero-based index into `priorities`. `returned` is the id just before the first returned message, which is a message that
-- became ready under an old id. A "slice" is either the returned messages of a shard (`came_back`), or its other messages.

-- name: state
-- The scheduler's stored state (only for a sink with a rate or a window), the value of `returned`, the shards of the claims that are not
-- `shared`, and the hashes of `running_keys`. Returns no row while the sink is paused or being resharded, or while an upgrade is still
-- building outbox_keys for an ordered sink.
select (select p.shares::text from (select s.name as sink) target_sink cross join lateral ({rate_limits/rate_limits/row}) p),
       ({claims/claims/first_returned}),
       array(select unnest(c.shards) from relay.open_claims(%(server)s::timestamptz, %(since)s, %(older_xids)s::bigint[]) c
              where c.sink = %(sink)s collate "C" and c.token <> all (%(shared)s::uuid[])),
       array(select relay.hash_of(key, null) from unnest(%(running_keys)s::text[]) as key)
  from relay.sinks s
 where s.name = %(sink)s and s.paused_at is null and not s.resharding
   and (not %(ordered)s or exists (select from pg_index i where i.indexrelid = to_regclass('relay.outbox_keys') and i.indisvalid))

-- name: find_groups
-- For each level, find groups with ready messages in the ranges [low, high). A range with a single group needs one lookup, above the id
-- `after`. A wider range needs a skip scan. That scan runs backwards, because the dead index entries of delivered messages collect at the
-- start of each group.
select levels.level - 1, ready_group.fair_group
  from unnest(%(priorities)s::text[]) with ordinality as levels (priority, level)
 cross join lateral (
       select in_range.fair_group
         from unnest(%(of_levels)s::bigint[], %(lows)s::bigint[], %(highs)s::bigint[], %(afters)s::bigint[])
              as bounds (level, low, high, after)
        cross join lateral (
              with recursive walk (fair_group) as (
                select bounds.high where bounds.high > bounds.low + 1
                 union all
                select (select coalesce(o.fair_group, 0)::bigint
                          from relay.outbox o
                         where o.run_at is null and (o.priority <> 'normal' or o.fair_group is not null)
                           and o.sink collate "C" = %(sink)s and coalesce(o.priority, 'normal') collate "C" = levels.priority
                           and coalesce(o.fair_group, 0) < walk.fair_group and coalesce(o.fair_group, 0) >= bounds.low
                           and o.id > least(bounds.after, %(returned)s::bigint)
                         order by coalesce(o.fair_group, 0) desc, o.id desc
                         limit 1)
                  from walk
                 where walk.fair_group is not null
              )
              select walk.fair_group from walk where walk.fair_group < bounds.high
               union all
              (select bounds.low
                 from relay.outbox o
                where bounds.high = bounds.low + 1
                  and o.run_at is null and (o.priority <> 'normal' or o.fair_group is not null)
                  and o.sink collate "C" = %(sink)s and coalesce(o.priority, 'normal') collate "C" = levels.priority
                  and coalesce(o.fair_group, 0) = bounds.low and o.id > least(bounds.after, %(returned)s::bigint)
                order by o.id
                limit 1)) in_range
        where bounds.level = levels.level - 1
        limit %(groups)s) ready_group

-- name: read_groups
-- For each given group of one level, return the id of its first ready message with a null ctid, and then up to `quota` unclaimed messages.
-- Messages in `busy_shards` or with one of `keys` are skipped, and `window` limits how far the scan looks past them.
with skip_list as materialized (
  select array(select unnest(c.ids) from relay.open_claims(%(server)s::timestamptz, %(since)s, %(older_xids)s::bigint[]) c
                where c.sink = %(sink)s collate "C") || %(skip)s::bigint[] as ids
)
select candidate.*, %(level)s::integer, turn.fair_group
  from unnest(%(fair_groups)s::bigint[], %(afters)s::bigint[], %(quotas)s::bigint[]) as turn (fair_group, after, quota)
 cross join lateral (
       select o.id
         from relay.outbox o
        where o.run_at is null and (o.priority <> 'normal' or o.fair_group is not null) and o.sink collate "C" = %(sink)s
          and coalesce(o.priority, 'normal') collate "C" = (%(priorities)s::text[])[%(level)s::integer + 1]
          and coalesce(o.fair_group, 0) = turn.fair_group and o.id > least(turn.after, %(returned)s::bigint)
        order by o.id
        limit 1) head
 cross join lateral (
       select null::tid, head.id, null::smallint, null::bigint
        union all
       (select *
          from (select o.ctid as row_ctid, o.id, o.shard, case when %(ordered)s then relay.hash_of(o.key, null) end as key_hash
                  from relay.outbox o
                 where o.run_at is null and (o.priority <> 'normal' or o.fair_group is not null)
                   and o.sink collate "C" = %(sink)s
                   and coalesce(o.priority, 'normal') collate "C" = (%(priorities)s::text[])[%(level)s::integer + 1]
                   and coalesce(o.fair_group, 0) = turn.fair_group and o.id >= head.id
                   and o.id not in (select unnest(skip_list.ids) from skip_list)
                 order by o.id
                 limit 4 * turn.quota + %(window)s) scanned
         where scanned.shard <> all (%(busy_shards)s::bigint[])
           and (scanned.key_hash is null or scanned.key_hash not in (select unnest(%(keys)s::bigint[])))
         limit turn.quota)) candidate

-- name: find_ordinary
-- Search the next `size` rows of each slice for an ordinary message. Returns one row per slice, in order: that message's id and true; or
-- the last scanned id and false; or nulls if the scan reached the end of the slice.
select scan_end.id, scan_end.is_ordinary
  from unnest(%(shards)s::bigint[], %(came_back)s::boolean[], %(afters)s::bigint[], %(windows)s::bigint[]) with ordinality
       as slice (shard, came_back, after, size, ordinal)
  left join lateral (
       select numbered.id, numbered.is_ordinary
         from (select scanned.*, row_number() over (rows unbounded preceding) as ordinal
                 from ((select o.id, coalesce(o.priority, 'normal') = 'normal' and o.fair_group is null and o.due_at is null
                          from relay.outbox o
                         where not slice.came_back
                           and o.sink = %(sink)s and o.shard = slice.shard and o.run_at is null and o.id > slice.after
                         order by o.id
                         limit slice.size)
                        union all
                       (select o.id, coalesce(o.priority, 'normal') = 'normal' and o.fair_group is null
                          from relay.outbox o
                         where slice.came_back and o.due_at is not null
                           and o.sink = %(sink)s and o.shard = slice.shard and o.run_at is null and o.id > slice.after
                         order by o.id
                         limit slice.size)) scanned (id, is_ordinary)) numbered
        where numbered.is_ordinary or numbered.ordinal = slice.size
        limit 1) scan_end on true
 order by slice.ordinal

-- name: read_ordinary
-- Up to `each` unclaimed ordinary messages per slice, skipping `keys`. They may be scattered among prioritized messages, so the scan stops
-- after `window` rows per slice.
with skip_list as materialized (
  select array(select unnest(c.ids) from relay.open_claims(%(server)s::timestamptz, %(since)s, %(older_xids)s::bigint[]) c
                where c.sink = %(sink)s collate "C") || %(skip)s::bigint[] as ids
)
select candidate.row_ctid, candidate.id, slice.shard, candidate.key_hash, slice.came_back
  from unnest(%(shards)s::bigint[], %(came_back)s::boolean[], %(afters)s::bigint[]) as slice (shard, came_back, after)
 cross join lateral (
       select scanned.row_ctid, scanned.id, hashed.key_hash
         from ((select o.ctid as row_ctid, o.id, o.key, o.priority, o.fair_group, o.due_at is not null as came_back
                  from relay.outbox o
                 where not slice.came_back
                   and o.sink = %(sink)s and o.shard = slice.shard and o.run_at is null and o.id > slice.after
                   and o.id not in (select unnest(skip_list.ids) from skip_list)
                 order by o.id
                 limit %(window)s)
                union all
               (select o.ctid, o.id, o.key, o.priority, o.fair_group, true
                  from relay.outbox o
                 where slice.came_back and o.due_at is not null
                   and o.sink = %(sink)s and o.shard = slice.shard and o.run_at is null and o.id > slice.after
                   and o.id not in (select unnest(skip_list.ids) from skip_list)
                 order by o.id
                 limit %(window)s)) scanned
        cross join lateral (select case when %(ordered)s then relay.hash_of(scanned.key, null) end as key_hash) hashed
        where coalesce(scanned.priority, 'normal') = 'normal' and scanned.fair_group is null
          and scanned.came_back = slice.came_back
          and (hashed.key_hash is null or hashed.key_hash not in (select unnest(%(keys)s::bigint[])))
        limit %(each)s) candidate

-- name: read_keys
-- The first ready messages of the given keys in locked shards, in order, with the send limit of each stuck key. `max_id_by_key` and
-- `counts` map a key's hash to the highest id and the number of messages to read.
-- The three branches read returned messages, messages in outbox_keys, and ordinary messages above the shard's cursor. Each LIMIT drops only
-- the latest messages of a key, so the result never has a message without its predecessors.
select numbered.key_hash, numbered.id,
       case when exists ({claims/claims/first_stuck_keys})
            then (select k.upto from relay.stuck_keys k
                   where k.sink = %(sink)s and k.key_hash = numbered.key_hash and k.key = numbered.key) end
  from (select candidate.*, row_number() over (partition by candidate.key_hash order by candidate.id) as ordinal
          from unnest(%(shards)s::bigint[], %(watermarks)s::bigint[], %(cursors)s::bigint[], %(max_ids)s::bigint[],
                      %(keys)s::text[]) as slice (shard, watermark, after, upto, keys)
         cross join lateral (
               (select relay.hash_of(o.key, null) as key_hash, o.id, o.key
                  from relay.outbox o
                 where o.sink = %(sink)s and o.shard = slice.shard and o.run_at is null and o.due_at is not null
                   and o.id > {claims/claims/returned_after} and o.id <= slice.upto
                   and o.id <= (%(max_id_by_key)s::jsonb ->> relay.hash_of(o.key, null)::text)::bigint
                 order by o.id
                 limit %(most)s)
                union all
               (select slice_key.key_hash, indexed.id, indexed.key
                  from unnest(slice.keys::bigint[]) as slice_key (key_hash)
                 cross join lateral (
                       select o.id, o.key
                         from relay.outbox o
                        where (o.run_at is null and o.key is not null and (o.priority <> 'normal' or o.fair_group is not null)) is true
                          and o.sink = %(sink)s and relay.hash_of(o.key, null) = slice_key.key_hash
                          and o.id > slice.watermark and o.id <= (%(max_id_by_key)s::jsonb ->> slice_key.key_hash::text)::bigint
                          and o.shard = slice.shard and o.due_at is null
                        order by o.id
                        limit (%(counts)s::jsonb ->> slice_key.key_hash::text)::bigint) indexed)
                union all
               (select relay.hash_of(o.key, null), o.id, o.key
                  from relay.outbox o
                 where o.sink = %(sink)s and o.shard = slice.shard and o.run_at is null
                   and o.id > slice.after and o.id <= slice.upto
                   and case when coalesce(o.priority, 'normal') = 'normal' and o.fair_group is null and o.due_at is null
                            then o.id <= (%(max_id_by_key)s::jsonb ->> relay.hash_of(o.key, null)::text)::bigint end
                 order by o.id
                 limit %(most)s)
                order by id
                limit %(most)s) candidate) numbered
 where numbered.ordinal <= (%(counts)s::jsonb ->> numbered.key_hash::text)::bigint
 order by numbered.key_hash, numbered.id
