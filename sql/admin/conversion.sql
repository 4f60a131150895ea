-- `relay apply` makes a sink ordered. Run by relay/admin/conversion.py.

-- name: begin
-- End the session, and so release its locks, if the command freezes.
select set_config('idle_in_transaction_session_timeout', '5min', true)

-- name: lock_shards
-- Shared locks keep out relay.take_shards, but not the applications that cancel messages.
select count(pg_advisory_xact_lock_shared(hashtext('relay shard of ' || %(sink)s), shard))
  from generate_series(0, %(shards)s::integer - 1) as shard

-- name: move_messages
-- Move the unclaimed messages in a range of table pages to their shards. `due_at` is set as in reshard.sql.
with target as materialized (
  select shards from relay.sinks where name = %(sink)s
), misplaced as materialized (
  select o.ctid
    from relay.outbox o
   where o.ctid >= %(first)s::tid and o.ctid < %(past)s::tid and o.sink = %(sink)s and o.shard = 0
     and relay.shard_of(o.key, o.message_id, (table target)) <> 0
     for update skip locked
)
update relay.outbox o
   set shard = relay.shard_of(o.key, o.message_id, (table target)),
       due_at = coalesce(o.due_at, o.created_at), returned_xid = pg_current_xact_id()::text::bigint
 where o.ctid = any(array(select unnest(relay.unclaimed(array(table misplaced), true))))

-- name: move_dead
update relay.dead d
   set shard = relay.shard_of(d.key, d.message_id, s.shards)
  from (select shards from relay.sinks where name = %(sink)s) s
 where d.ctid >= %(first)s::tid and d.ctid < %(past)s::tid and d.sink = %(sink)s
   and d.shard <> relay.shard_of(d.key, d.message_id, s.shards)
