-- A sink that `relay apply` has made ordered. Run by relay/maintenance/conversions.py.

-- name: begin
-- A sink that `relay reshard` has halted is left to that command, because its messages may be in any shard.
update relay.sinks set resharding = true, converting = true where name = any(%(sinks)s) and not resharding

-- name: list
select name from relay.sinks where converting order by name

-- name: move_messages
-- Move the unclaimed messages in a range of table pages to their shards. `due_at` is set as in admin/reshard.sql.
-- Returns the number of messages with a key that were moved or are locked, or no row if the conversion has ended.
with target as materialized (
  select shards from relay.sinks where name = %(sink)s and converting
), misplaced as materialized (
  select o.ctid, o.key is not null as has_key
    from relay.outbox o
   where o.ctid >= %(first)s::tid and o.ctid < %(past)s::tid and o.sink = %(sink)s and o.shard = 0
     and relay.shard_of(o.key, o.message_id, (table target)) <> 0 and exists (table target)
), locked as materialized (
  select o.ctid from relay.outbox o where o.ctid = any(array(select ctid from misplaced)) for update skip locked
), moved as (
  update relay.outbox o
     set shard = relay.shard_of(o.key, o.message_id, (table target)),
         due_at = coalesce(o.due_at, o.created_at), returned_xid = pg_current_xact_id()::text::bigint
   where o.ctid = any(array(select unnest(relay.unclaimed(array(table locked), true))))
  returning o.key is not null as has_key
)
select (select count(*) from moved where has_key)
       + (select count(*) from (select ctid from misplaced where has_key except table locked) skipped)
  from target

-- name: move_dead
-- As `move_messages`, for dead messages.
with target as materialized (
  select shards from relay.sinks where name = %(sink)s and converting
), misplaced as materialized (
  select d.ctid
    from relay.dead d
   where d.ctid >= %(first)s::tid and d.ctid < %(past)s::tid and d.sink = %(sink)s
     and d.shard <> relay.shard_of(d.key, d.message_id, (table target)) and exists (table target)
), moved as (
  update relay.dead d
     set shard = relay.shard_of(d.key, d.message_id, (table target))
   where d.ctid = any(array(select ctid from relay.dead where ctid = any(array(table misplaced)) for update skip locked))
)
select (select count(*) from misplaced) from target

-- name: end
-- The trigger end_conversion clears `converting`.
update relay.sinks set resharding = false where name = %(sink)s and converting
