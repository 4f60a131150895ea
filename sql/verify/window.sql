-- The time that is verified, within that of the cut-over; now; and the name of the ledger.
select greatest(%(since)s::timestamptz, c.started_at), least(%(until)s::timestamptz, now()), now(), c.ledger::text
  from relay.cutovers c
 where c.adoption = %(adoption)s
