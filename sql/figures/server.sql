-- The server's own statistics, as the class Server names them. What the role may not see is null.
with wal as (
  select case when pg_is_in_recovery() then pg_last_wal_replay_lsn() else pg_current_wal_lsn() end as lsn
)
select json_build_object(
         'at', extract(epoch from clock_timestamp()),
         'connections', (select sum(numbackends) from pg_stat_database),
         'max_connections', current_setting('max_connections')::integer
                            - current_setting('superuser_reserved_connections')::integer,
         'wal_bytes', wal.lsn - '0/0',
         'next_xid', pg_snapshot_xmax(pg_current_snapshot())::text::bigint,
         'notification_queue', pg_notification_queue_usage(),
         'standbys', array(select json_build_object(
                                    'name', left(r.application_name, 63),
                                    'lag_bytes', max(greatest(wal.lsn, r.replay_lsn) - r.replay_lsn),
                                    'lag_seconds', max(case when r.replay_lsn is not null
                                                            then coalesce(extract(epoch from r.replay_lag), 0) end))
                             from pg_stat_replication r
                            group by r.application_name
                            order by r.application_name
                            limit 50),
         'slots', array(select json_build_object('name', s.slot_name, 'active', s.active,
                                                 'retained_bytes', greatest(wal.lsn - s.restart_lsn, 0))
                          from pg_replication_slots s
                         where not s.temporary
                         order by s.restart_lsn
                         limit 50))::text
  from wal
