-- Roles that can log in and insert jobs, and whose jobs get no copy.
select r.rolname::text
  from pg_roles r
 where r.rolcanlogin and has_any_column_privilege(r.oid, format('%%I.%%I', %(schema)s::text, %(table)s::text), 'insert')
   and not (has_schema_privilege(r.oid, 'relay', 'usage') and has_column_privilege(r.oid, 'relay.shadow_jobs', 'job', 'insert'))
 order by 1
