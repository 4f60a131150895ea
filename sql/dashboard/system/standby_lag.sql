-- Seconds since the newest commit that this standby has replayed. While a relay runs, the primary commits every few seconds.
select extract(epoch from clock_timestamp() - pg_last_xact_replay_timestamp())::float8
