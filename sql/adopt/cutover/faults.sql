-- What a migration of the application can break in a running cut-over.

-- name: running
select c.adoption, c.share, c.shadow from relay.cutovers c where c.finished_at is null order by c.adoption

-- name: reported_table
-- The schema and the name of the native table, as a running relay reports them.
select split_part(r.name, '.', 1), substring(r.name from '\.(.*)')
  from (select l.adoptions -> %(adoption)s ->> 'table' from relay.live_relays l) r (name)
 where r.name is not null
 limit 1

-- name: trigger
-- The source of the head start's trigger, whether it fires, and the columns that were altered after it was created. A restore
-- creates functions before tables, and alters no column.
select p.prosrc, t.tgenabled in ('O', 'A'),
       array(select a.attname::text from pg_attribute a join pg_type y on y.oid = c.reltype
              where a.attrelid = c.oid and a.attnum > 0 and age(a.xmin) < age(p.xmin) and age(p.xmin) <= age(y.xmin))
  from pg_trigger t
  join pg_proc p on p.oid = t.tgfoid
  join pg_class c on c.oid = t.tgrelid
  join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = %(schema)s and c.relname = %(table)s and t.tgname = %(trigger)s::name

-- name: had_trigger
-- Whether the head start had a trigger, whose function outlives the table; and another table that has that trigger.
select exists (select from pg_proc p where p.proname = %(trigger)s::name),
       (select min(t.tgrelid::regclass::text) from pg_trigger t where t.tgname = %(trigger)s::name and t.tgparentid = 0)
