-- For the rest of the transaction: no lock of a table is waited for, as others would queue up behind us; and whatever a
-- trigger of the other library's makes of a time is not left to the role's or the database's settings. Whoever changes the
-- share of a cut-over waits for this lock: then nobody moves jobs by the old share.
select pg_try_advisory_xact_lock_shared(hashtext('relay cutover of ' || %(adoption)s), 0) as is_free,
       set_config('lock_timeout', '200ms', true), set_config('TimeZone', 'UTC', true), set_config('DateStyle', 'ISO', true),
       set_config('IntervalStyle', 'postgres', true), set_config('extra_float_digits', '1', true),
       -- The jobs' locks need not outlast a write to disk. If a crash loses this commit, the jobs are in their table again and
       -- none was sent: a claim comes later in the WAL, and waits for the disk.
       set_config('synchronous_commit', 'off', true),
       -- Through a pooler the session has no such limit, and a frozen relay would keep its locks.
       case when current_setting('idle_in_transaction_session_timeout') = '0'
            then set_config('idle_in_transaction_session_timeout', '30s', true) end
