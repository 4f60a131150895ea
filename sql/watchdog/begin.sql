-- Whoever writes the audit row of one session and never commits must not keep us from the other sessions.
select set_config('lock_timeout', '1s', true)
