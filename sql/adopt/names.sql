-- Finds the kinds for which a sink's consumers must have a job of the same name.

-- name: delivered
-- The kinds of the latest jobs that a cut-over has delivered.
select distinct l.kind
  from (select kind from relay.ledger where adoption = %(adoption)s and sink = %(sink)s order by at desc limit 10000) l
