-- Sessions of those who used the native table, begun before the share was last changed: not deployed again since.
-- Without pg_read_all_stats the start of another role's session is hidden: it counts as old.
select distinct a.usename::text, coalesce(a.application_name, '')
  from relay.cutovers c
  join relay.native_sessions s using (adoption)
  join pg_stat_activity a on a.usename::text = s.role and coalesce(a.application_name, '') = s.application
   and coalesce(host(a.client_addr), '') = s.address
 where c.adoption = %(adoption)s and a.datname = current_database() and coalesce(a.backend_start < c.changed_at, true)
 order by 1, 2
