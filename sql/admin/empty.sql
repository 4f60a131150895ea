-- `relay empty`: removes the messages from a copy of a database.

-- name: contents
select current_database()::text, (select count(*) from relay.outbox), (select count(*) from relay.dead),
       (select coalesce(sum(cardinality(ids)), 0) from relay.history_batches)

-- name: running_relays
-- The relays that are connected to this database. A fresh copy also lists the relays of the original database, so check their sessions.
select r.worker from relay.live_relays r
 where r.backend_pid is null
    or exists (select from pg_stat_activity a where a.pid = r.backend_pid and a.datname = current_database())
 order by 1

-- name: truncate
-- Remove all messages, and all rows that refer to messages or could recreate them.
truncate relay.outbox, relay.dead, relay.history_batches, relay.claims, relay.arrived, relay.withdrawn, relay.stuck_keys,
         relay.destinations, relay.handovers, relay.replays, relay.actions, relay.shadow_jobs, relay.moves, relay.ledger,
         relay.relays, relay.witnesses, relay.rewinds, relay.figures, relay.figures_minutes, relay.figures_tallies,
         relay.reserved_jobs, relay.delayed_jobs, relay.running_jobs

-- name: renew_ledger
-- Give the copy a new ledger id, which all its cut-overs share. The id distinguishes its deliveries from the original's in a shared broker.
update relay.cutovers set ledger = (select gen_random_uuid())
