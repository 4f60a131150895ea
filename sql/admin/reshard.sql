-- `relay reshard`: change the number of a sink's shards while writers continue.

-- name: begin
-- Stop the sink's claims. The update also regenerates relay.route() for the new number of shards.
update relay.sinks s
   set shards = %(shards)s, resharding = true
  from (select name, shards from relay.sinks where name = %(sink)s for update) old
 where s.name = old.name
returning old.shards

-- name: sink_claims
-- The number of the sink's claims, and the seconds until the last lease ends.
select count(*), extract(epoch from max(locked_until) - clock_timestamp())::float8 from relay.claims where sink = %(sink)s

-- name: shard_claimers
-- The transactions that are claiming shards of the sink. They hold these locks until their claims are visible.
select virtualtransaction, pid
  from pg_locks
 where locktype = 'advisory' and granted and objsubid = 2
   and database = (select oid from pg_database where datname = current_database())
   and classid::bigint = hashtext('relay shard of ' || %(sink)s)::bigint & 4294967295

-- name: move_messages
-- Move the messages in a range of table pages to their new shards. Writers that add rows meanwhile already use the new number.
-- `due_at` is set because the messages arrive in their shard with old ids, which claims may have passed.
update relay.outbox o
   set shard = relay.shard_of(o.key, o.message_id, s.shards),
       due_at = coalesce(o.due_at, o.created_at), returned_xid = pg_current_xact_id()::text::bigint
  from (select shards from relay.sinks where name = %(sink)s and resharding) s
 where o.ctid >= %(first)s::tid and o.ctid < %(past)s::tid and o.sink = %(sink)s
   and o.shard <> relay.shard_of(o.key, o.message_id, s.shards)

-- name: move_dead
-- The same as `move_messages`, for dead messages.
update relay.dead d
   set shard = relay.shard_of(d.key, d.message_id, s.shards)
  from (select shards from relay.sinks where name = %(sink)s and resharding) s
 where d.ctid >= %(first)s::tid and d.ctid < %(past)s::tid and d.sink = %(sink)s
   and d.shard <> relay.shard_of(d.key, d.message_id, s.shards)

-- name: move_waiting
-- If the sink becomes unordered, make a batch of the messages of its stuck keys ready.
update relay.outbox
   set run_at = null, due_at = coalesce(due_at, created_at), returned_xid = pg_current_xact_id()::text::bigint
 where ctid = any(array(
         select waiting.row_ctid
           from relay.stuck_keys k
          cross join lateral (
                select o.ctid as row_ctid
                  from relay.outbox o
                 where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.key = k.key
                    and o.run_at = 'infinity'
                 limit %(messages)s) waiting
          where k.sink = %(sink)s
          limit %(messages)s))
   and exists (select from relay.sinks where name = %(sink)s and resharding and shards = 0)

-- name: end
-- Allow claims again, unless another process has set another number of shards or a message is in a wrong shard. A table rewrite
-- (VACUUM FULL, pg_repack) or a manual update can move a row into pages that were already done, so this checks the whole table in
-- one snapshot. A stuck key that still has parked messages stays until its retry time. Returns whether resharding ended, and
-- whether messages must be moved again. A message without a key may be in any shard: a replacement stays in that of the replaced message.
with target_sink as (
  select s.shards from relay.sinks s where s.name = %(sink)s and s.resharding and s.shards = %(shards)s
), misplaced as (
  select exists (select from relay.outbox o cross join target_sink
                  where o.sink = %(sink)s and (o.key is not null or o.shard >= target_sink.shards)
                    and o.shard <> relay.shard_of(o.key, o.message_id, target_sink.shards))
      or exists (select from relay.dead d cross join target_sink
                  where d.sink = %(sink)s
                    and d.shard <> relay.shard_of(d.key, d.message_id, target_sink.shards))
         as has_rows
), unstuck as (
  delete from relay.stuck_keys k
   using misplaced
   where k.sink = %(sink)s and %(shards)s = 0 and not misplaced.has_rows
     and not exists (select from relay.outbox o
                      where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.key = k.key
                        and o.run_at = 'infinity')
), ended as (
  update relay.sinks s set resharding = false
    from misplaced
   where s.name = %(sink)s and s.resharding and s.shards = %(shards)s and not misplaced.has_rows
  returning s.name
)
select exists (select from ended), (select has_rows from misplaced)
