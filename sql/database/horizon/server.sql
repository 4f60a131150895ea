-- Whether this server is a standby, and whether this role sees the state and the times of other roles' sessions.
select pg_is_in_recovery(), pg_has_role('pg_read_all_stats', 'usage')
