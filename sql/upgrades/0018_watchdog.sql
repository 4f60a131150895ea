-- Several watchdogs end a session once.

create unique index audit_watchdog_once on relay.audit (run) where command = 'relay watchdog';
