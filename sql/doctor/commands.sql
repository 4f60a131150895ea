-- Statements that `relay doctor` prints for an operator to run.

-- name: drop_slot
-- The call is schema-qualified, because PostgreSQL would prefer a malicious function in public that has the same name and takes text.
select pg_catalog.pg_drop_replication_slot({slot})

-- name: end_session
-- Does nothing if the session has ended that transaction meanwhile, or if another session has its pid by now.
select pg_terminate_backend(pid) from pg_stat_activity
 where pid = {pid} and greatest(age(backend_xid), age(backend_xmin)) >= {xids}

-- name: grant_statistics
grant pg_read_all_stats to {role}

-- name: oldest_sessions
-- To be run on a standby.
select pid, usename, application_name, xact_start from pg_stat_activity
 where backend_xmin is not null order by age(backend_xmin) desc

-- name: rollback_prepared
rollback prepared {gid}
