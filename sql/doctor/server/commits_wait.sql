-- Commits wait for a synchronous standby: none is connected, or one has not answered for a while.
-- Without pg_read_all_stats, the state of a standby is null, and only the waits of our own role show.
select format('commits wait for a standby: synchronous_standby_names is %L', current_setting('synchronous_standby_names')),
       'select application_name, state, sync_state, flush_lag from pg_catalog.pg_stat_replication;'
 where current_setting('synchronous_standby_names') <> ''
   and not pg_is_in_recovery()
   and (not exists (select from pg_stat_replication where sync_state is null or sync_state in ('sync', 'quorum'))
        or exists (select from pg_stat_activity where wait_event = 'SyncRep' and query_start < now() - interval '5 seconds'))
