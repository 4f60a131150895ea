-- Sinks that must get no routes yet.
select r.target from relay.replays r where r.finished_at is null and r.last_batch is null
