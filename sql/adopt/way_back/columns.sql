-- Columns of a table that can be written; whether an update may set each; "json" or "jsonb" where it is one.
select a.attname::text, a.attidentity <> 'a' as changes,
       case t.typoutput::oid when 'pg_catalog.json_out'::regproc::oid then 'json'
                             when 'pg_catalog.jsonb_out'::regproc::oid then 'jsonb' end
  from pg_attribute a
  join pg_type t on t.oid = a.atttypid
  join pg_class c on c.oid = a.attrelid
  join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = %(schema)s and c.relname = %(table)s and a.attnum > 0 and not a.attisdropped and a.attgenerated = ''
 order by a.attnum
