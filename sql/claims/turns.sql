-- Priority and fairness: which messages of a backlog the next claim should take. Run by relay/claims/priority/.
-- These statements only read. The claim that follows (claims.sql) checks each message again.
--
-- Messages with a priority or a group are in the index outbox_turns, and in outbox_keys if they have a key. The columns and
-- conditions of both are repeated here word for word. Ordinary messages are only in outbox_ready.
-- A `level` is an index into `priorities`, from 0. `returned` is the id before the first message that came back under an old id.

-- name: state
-- The shares that a sink with a rate or a window has stored, `returned`, and the shards that are in a claim. No row while the
-- sink must not be claimed, or for an ordered sink while an upgrade still builds outbox_keys.
select (select p.shares::text from (select s.name as sink) asked cross join lateral ({rate_limits/rate_limits/row}) p),
       ({claims/claims/first_returned}),
       array(select unnest(c.shards) from relay.open_claims(%(server)s::timestamptz, %(since)s, %(older_xids)s::bigint[]) c
              where c.sink = %(sink)s collate "C")
  from relay.sinks s
 where s.name = %(sink)s and s.paused_at is null and not s.resharding
   and (not %(ordered)s or exists (select from pg_index i where i.indexrelid = to_regclass('relay.outbox_keys') and i.indisvalid))

-- name: find_groups
-- The first groups with ready messages of each level, in ranges from `low` to before `high`. A range of one group is probed from an
-- id on. In a wider one, the search skips from group to group. It goes backwards, because a group's last message is the least
-- likely to be delivered already.
select wanted.level - 1, found.fair_group
  from unnest(%(priorities)s::text[]) with ordinality as wanted (priority, level)
 cross join lateral (
       select step.fair_group
         from unnest(%(of_levels)s::bigint[], %(lows)s::bigint[], %(highs)s::bigint[], %(afters)s::bigint[])
              as arc (level, low, high, after)
        cross join lateral (
              with recursive walk (fair_group) as (
                select arc.high where arc.high > arc.low + 1
                 union all
                select (select coalesce(o.fair_group, 0)::bigint
                          from relay.outbox o
                         where o.run_at is null and (o.priority <> 'normal' or o.fair_group is not null)
                           and o.sink collate "C" = %(sink)s and coalesce(o.priority, 'normal') collate "C" = wanted.priority
                           and coalesce(o.fair_group, 0) < walk.fair_group and coalesce(o.fair_group, 0) >= arc.low
                           and o.id > least(arc.after, %(returned)s::bigint)
                         order by coalesce(o.fair_group, 0) desc, o.id desc
                         limit 1)
                  from walk
                 where walk.fair_group is not null
              )
              select walk.fair_group from walk where walk.fair_group < arc.high
               union all
              (select arc.low
                 from relay.outbox o
                where arc.high = arc.low + 1
                  and o.run_at is null and (o.priority <> 'normal' or o.fair_group is not null)
                  and o.sink collate "C" = %(sink)s and coalesce(o.priority, 'normal') collate "C" = wanted.priority
                  and coalesce(o.fair_group, 0) = arc.low and o.id > least(arc.after, %(returned)s::bigint)
                order by o.id
                limit 1)) step
        where arc.level = wanted.level - 1
        limit %(groups)s) found

-- name: read_groups
-- For each of these groups of one level: its first message, with a null ctid, and then its first unclaimed messages, up to its
-- quota. Messages of `busy_shards` and of `keys` are left out, as far as a window reaches. The hash of the key is needed only in an
-- ordered sink.
with taken as materialized (
  select array(select unnest(c.ids) from relay.open_claims(%(server)s::timestamptz, %(since)s, %(older_xids)s::bigint[]) c
                where c.sink = %(sink)s collate "C") || %(skip)s::bigint[] as ids
)
select found.*, %(level)s::integer, turn.fair_group
  from unnest(%(fair_groups)s::bigint[], %(afters)s::bigint[], %(quotas)s::bigint[]) as turn (fair_group, after, quota)
 cross join lateral (
       select o.id
         from relay.outbox o
        where o.run_at is null and (o.priority <> 'normal' or o.fair_group is not null) and o.sink collate "C" = %(sink)s
          and coalesce(o.priority, 'normal') collate "C" = (%(priorities)s::text[])[%(level)s::integer + 1]
          and coalesce(o.fair_group, 0) = turn.fair_group and o.id > least(turn.after, %(returned)s::bigint)
        order by o.id
        limit 1) first
 cross join lateral (
       select null::tid, first.id, null::smallint, null::bigint
        union all
       (select *
          from (select o.ctid as place, o.id, o.shard, case when %(ordered)s then relay.hash_of(o.key, null) end as key_hash
                  from relay.outbox o
                 where o.run_at is null and (o.priority <> 'normal' or o.fair_group is not null)
                   and o.sink collate "C" = %(sink)s
                   and coalesce(o.priority, 'normal') collate "C" = (%(priorities)s::text[])[%(level)s::integer + 1]
                   and coalesce(o.fair_group, 0) = turn.fair_group and o.id >= first.id
                   and o.id not in (select unnest(taken.ids) from taken)
                 order by o.id
                 limit 4 * turn.quota + %(window)s) scanned
         where scanned.shard <> all (%(busy_shards)s::bigint[])
           and (scanned.key_hash is null or scanned.key_hash not in (select unnest(%(keys)s::bigint[])))
         limit turn.quota)) found

-- name: find_ordinary
-- For each slice, in their order: the id of its first ordinary message and true. If its window has none, the last id of the window
-- and false; nulls if the slice ends before that. A slice is those messages of a shard that came back, or the others.
select first.id, first.is_ordinary
  from unnest(%(shards)s::bigint[], %(came_back)s::boolean[], %(afters)s::bigint[], %(windows)s::bigint[]) with ordinality
       as slice (shard, came_back, after, size, nth)
  left join lateral (
       select numbered.id, numbered.is_ordinary
         from (select scanned.*, row_number() over (rows unbounded preceding) as nth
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
        where numbered.is_ordinary or numbered.nth = slice.size
        limit 1) first on true
 order by slice.nth

-- name: read_ordinary
-- The first `each` unclaimed ordinary messages of each slice, without those of `keys`. Other messages lie between them, so at most
-- `window` rows of a slice are read.
with taken as materialized (
  select array(select unnest(c.ids) from relay.open_claims(%(server)s::timestamptz, %(since)s, %(older_xids)s::bigint[]) c
                where c.sink = %(sink)s collate "C") || %(skip)s::bigint[] as ids
)
select first.place, first.id, slice.shard, first.key_hash, slice.came_back
  from unnest(%(shards)s::bigint[], %(came_back)s::boolean[], %(afters)s::bigint[]) as slice (shard, came_back, after)
 cross join lateral (
       select scanned.place, scanned.id, hashed.key_hash
         from ((select o.ctid as place, o.id, o.key, o.priority, o.fair_group, o.due_at is not null as came_back
                  from relay.outbox o
                 where not slice.came_back
                   and o.sink = %(sink)s and o.shard = slice.shard and o.run_at is null and o.id > slice.after
                   and o.id not in (select unnest(taken.ids) from taken)
                 order by o.id
                 limit %(window)s)
                union all
               (select o.ctid, o.id, o.key, o.priority, o.fair_group, true
                  from relay.outbox o
                 where slice.came_back and o.due_at is not null
                   and o.sink = %(sink)s and o.shard = slice.shard and o.run_at is null and o.id > slice.after
                   and o.id not in (select unnest(taken.ids) from taken)
                 order by o.id
                 limit %(window)s)) scanned
        cross join lateral (select case when %(ordered)s then relay.hash_of(scanned.key, null) end as key_hash) hashed
        where coalesce(scanned.priority, 'normal') = 'normal' and scanned.fair_group is null
          and scanned.came_back = slice.came_back
          and (hashed.key_hash is null or hashed.key_hash not in (select unnest(%(keys)s::bigint[])))
        limit %(each)s) first

-- name: read_keys
-- The first ready messages of some keys in locked shards, in order, each with the id up to which its key may be sent if that is
-- stuck. The JSON objects `max_id_by_key` and `counts` have, by the hash of a key, its highest id and its number of messages to read.
-- Each message is in one of three parts: it came back, or it is in outbox_keys, or it is ordinary and above the shard's cursor.
-- Every limit here cuts off only the end of a key, so no message is returned without the earlier ones of its key.
select numbered.key_hash, numbered.id,
       case when exists ({claims/claims/first_stuck_keys})
            then (select k.upto from relay.stuck_keys k
                   where k.sink = %(sink)s and k.key_hash = numbered.key_hash and k.key = numbered.key) end
  from (select found.*, row_number() over (partition by found.key_hash order by found.id) as nth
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
               (select wanted.key_hash, indexed.id, indexed.key
                  from unnest(slice.keys::bigint[]) as wanted (key_hash)
                 cross join lateral (
                       select o.id, o.key
                         from relay.outbox o
                        where (o.run_at is null and o.key is not null and (o.priority <> 'normal' or o.fair_group is not null)) is true
                          and o.sink = %(sink)s and relay.hash_of(o.key, null) = wanted.key_hash
                          and o.id > slice.watermark and o.id <= (%(max_id_by_key)s::jsonb ->> wanted.key_hash::text)::bigint
                          and o.shard = slice.shard and o.due_at is null
                        order by o.id
                        limit (%(counts)s::jsonb ->> wanted.key_hash::text)::bigint) indexed)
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
                limit %(most)s) found) numbered
 where numbered.nth <= (%(counts)s::jsonb ->> numbered.key_hash::text)::bigint
 order by numbered.key_hash, numbered.id
