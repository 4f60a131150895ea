-- Sessions of those who used the native table, begun before the share was last changed: not deployed again since.
select distinct a.usename::text, coalesce(a.application_name, '')
  from relay.cutovers c
  join relay.native_sessions s using (adoption)
  join pg_stat_activity a on a.usename::text = s.role and coalesce(a.application_name, '') = s.application
   and coalesce(host(a.client_addr), '') = s.address
 where c.adoption = %(adoption)s and a.datname = current_database() and a.backend_start < c.changed_at
 order by 1, 2
