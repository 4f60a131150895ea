-- Several watchdogs end a session once. Each derives "run" from the session's transaction and writes its row before it sends the
-- signal, so only the first gets that far. An advisory lock would not do: any role can take it, also the one that holds vacuum back.
create unique index audit_watchdog_once on relay.audit (run) where command = 'relay watchdog';
