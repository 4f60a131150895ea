-- Cut-overs that start at the same moment must agree on the name of the ledger.
select pg_advisory_xact_lock(hashtext('relay cutovers'), 0)::text
