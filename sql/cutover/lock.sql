-- Whoever moves jobs holds this lock, shared (sql/adopt/begin.sql): from here on nobody moves any by the old share.
select set_config('lock_timeout', '10s', true),
       pg_advisory_xact_lock(hashtext('relay cutover of ' || %(adoption)s), 0)::text
