-- Who we are, and whether we may see the sessions of other roles and end them.
select current_user::text, current_database()::text,
       pg_has_role('pg_read_all_stats', 'usage'), pg_has_role('pg_signal_backend', 'usage')
