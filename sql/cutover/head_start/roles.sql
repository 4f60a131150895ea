-- Roles that can log in and insert jobs, and whose jobs get no head start.
select r.rolname::text
  from pg_roles r
 where r.rolcanlogin and has_any_column_privilege(r.oid, format('%%I.%%I', %(schema)s::text, %(table)s::text), 'insert')
   and not (has_schema_privilege(r.oid, 'relay', 'usage') and has_table_privilege(r.oid, 'relay.head_starts', 'select'))
 order by 1
