-- The source of the trigger's function; no row: the native table has no such trigger.
select p.prosrc
  from pg_trigger t
  join pg_proc p on p.oid = t.tgfoid
  join pg_class c on c.oid = t.tgrelid
  join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = %(schema)s and c.relname = %(table)s and t.tgname = %(trigger)s::name
