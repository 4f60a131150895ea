-- Writers wait while this waits for their lock. A command that is frozen while it holds that lock loses its session.
select set_config('lock_timeout', '50ms', true), set_config('idle_in_transaction_session_timeout', '15s', true)
