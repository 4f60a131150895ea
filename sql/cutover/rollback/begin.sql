-- A job that the table refuses must fail in its own savepoint, not at the commit. A frozen command loses its locks.
-- Jobs that go back get no head start (sql/adopt/head_start/body.sql).
set constraints all immediate;
select set_config('idle_in_transaction_session_timeout', '15s', true), set_config('relay.rolling_back', 'on', true)
