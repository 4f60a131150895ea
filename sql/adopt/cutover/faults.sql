-- Detects damage that an application's migration has done to a running cut-over.

-- name: running
select c.adoption, c.share, c.shadow from relay.cutovers c where c.finished_at is null order by c.adoption

-- name: reported_table
-- The schema and the name of the native table, as a running relay reports them.
select split_part(r.name, '.', 1), substring(r.name from '\.(.*)')
  from (select l.adoptions -> %(adoption)s ->> 'table' from relay.live_relays l) r (name)
 where r.name is not null
 limit 1

-- name: installed
-- The head start's trigger: its function's source and version, whether it fires, and the type of each column of its table.
select p.prosrc as source, p.xmin::text as version, t.tgenabled in ('O', 'A') as is_enabled,
       (select jsonb_object_agg(a.attname, format_type(a.atttypid, null))
          from pg_attribute a where a.attrelid = c.oid and a.attnum > 0 and not a.attisdropped) as types
  from pg_trigger t
  join pg_proc p on p.oid = t.tgfoid
  join pg_class c on c.oid = t.tgrelid
  join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = %(schema)s and c.relname = %(table)s and t.tgname = %(trigger)s::name

-- name: note_trigger
-- Records the columns' types when a version of the trigger's function is first seen.
update relay.cutover_log l
   set details = l.details || jsonb_build_object('trigger', jsonb_build_object('version', i.version, 'types', i.types))
  from ({adopt/cutover/faults/installed}) i
 where l.id = {adopt/cutover/stranded/start_row} and l.details -> 'trigger' ->> 'version' is distinct from i.version

-- name: trigger
-- The fields of `InstalledTrigger`.
select i.source, i.is_enabled,
       array(select e.key from relay.cutover_log l cross join jsonb_each(l.details -> 'trigger' -> 'types') e
              where l.id = {adopt/cutover/stranded/start_row} and l.details -> 'trigger' ->> 'version' = i.version
                and i.types -> e.key <> e.value)
  from ({adopt/cutover/faults/installed}) i

-- name: recompile
-- Altering a function makes every session recompile it. Setting the default cost has no other effect, and locks no table.
alter function {function}() cost 100

-- name: enable
alter table {jobs} enable trigger {trigger}

-- name: had_trigger
-- Returns whether the trigger's function exists, which shows that there was a trigger, because the function outlives its table.
-- Also returns the name of another table that has the trigger, if any.
select exists (select from pg_proc p where p.proname = %(trigger)s::name),
       (select min(t.tgrelid::regclass::text) from pg_trigger t where t.tgname = %(trigger)s::name and t.tgparentid = 0)

-- name: unused_triggers
-- The head start triggers that no cut-over needs, each with its table and the SQL that removes it.
select t.tgname::text, t.tgrelid::regclass::text,
       format('begin; set local lock_timeout = ''1s''; drop function if exists %%s, %%s.%%I() cascade; commit;',
              p.oid::regprocedure, p.pronamespace::regnamespace, replace(t.tgname, 'relay_head_start_', 'relay_gate_'))
  from pg_trigger t join pg_proc p on p.oid = t.tgfoid and p.proname = t.tgname
 where starts_with(t.tgname, 'relay_head_start_') and t.tgparentid = 0
   and not exists (select from relay.cutovers c full join unnest(%(configured)s::text[]) planned (adoption) using (adoption)
                    where (c.finished_at is null or adoption = any (%(workers_remain)s::text[]))
                      and t.tgname = ('relay_head_start_' || adoption)::name)
 order by 1
