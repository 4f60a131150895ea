-- Columns of a table that can be written; whether an update may set each, whether it is JSON, whether it refuses null.
select a.attname::text, a.attidentity <> 'a' as changes, a.atttypid in ('json'::regtype, 'jsonb'::regtype) as is_json,
       a.attnotnull
  from pg_attribute a
  join pg_class c on c.oid = a.attrelid
  join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = %(schema)s and c.relname = %(table)s and a.attnum > 0 and not a.attisdropped and a.attgenerated = ''
 order by a.attnum
