-- Reading goes on, and so does writing messages, but while this waits for a lock that writers have. A command that is
-- frozen while it holds that lock loses its session.
select set_config('lock_timeout', '200ms', true), set_config('idle_in_transaction_session_timeout', '15s', true)
