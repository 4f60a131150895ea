select relay.keep_ledger()::text where exists (select from relay.cutovers)
