-- Repairs after a restore or a logical replication, which leave routes uncompiled and sequences behind.

-- name: find_problems
with lagging as materialized (select owner from relay.lagging_sequences())
select is_uncompiled, is_behind or 'outbox' in (table lagging), exists (select from lagging where owner <> 'outbox')
  from relay.restored

-- name: recompile
-- An empty update fires the trigger that compiles the routes. It runs as the owner, so any role that may write routes can do
-- this.
update relay.routes set kind = kind where false

-- name: advance_ids
select relay.advance_ids()
