-- No row: no cut-over runs, and nothing is kept.
select c.ledger::text from relay.cutovers c where c.finished_at is null limit 1
