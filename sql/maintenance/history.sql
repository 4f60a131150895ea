-- The history of delivered messages. Run by relay/maintenance/history_retention.py.

-- name: prune
-- Delete old rows where their daily tables cannot be dropped. Returns true if more is left to do.
select relay.prune_history(with_days => true)
