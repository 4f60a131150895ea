-- What this role lacks to put jobs back into a table.
select r.name
  from unnest(array['select', 'insert', 'update', 'delete']) as r (name)
 where not has_table_privilege(format('%%I.%%I', %(schema)s::text, %(table)s::text), r.name)
