select format('the configured role %I %s', r.rolname, case when r.rolsuper then 'is a superuser' else 'owns the schema relay' end),
       'create role relay_login login in role relay_worker;'
  from pg_roles r
  join pg_namespace n on n.nspname = 'relay'
 where r.rolname = current_user and pg_has_role(r.oid, n.nspowner, 'member')
