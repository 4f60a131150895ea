-- Whoever moves jobs holds this lock, shared (sql/adopt/begin.sql): from here on nobody moves any by the old share. The
-- server ends the transaction of a frozen relay after [database] timeout, and that of a frozen command sooner.
select set_config('lock_timeout', '60s', true), set_config('idle_in_transaction_session_timeout', '15s', true),
       pg_advisory_xact_lock(hashtext('relay cutover of ' || %(adoption)s), 0)::text
