-- Does nothing if the session has ended that transaction meanwhile, or if another session has its pid by now.
select pg_terminate_backend(pid) from pg_stat_activity
 where pid = {pid} and greatest(age(backend_xid), age(backend_xmin)) >= {xids}
