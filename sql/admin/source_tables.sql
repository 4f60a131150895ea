-- Source tables: the tables of the application that feed the relay, by a trigger or by an adoption.

-- name: note_triggers
select relay.note_source_tables()

-- name: note_adoption
insert into relay.source_tables as s (name, adoption, sink, is_permanent, is_taken)
values (%(table)s, %(adoption)s, %(sink)s, %(is_permanent)s, %(is_taken)s)
    on conflict (name, adoption) do update
   set sink = excluded.sink, is_permanent = excluded.is_permanent, is_taken = s.is_taken or excluded.is_taken
 where (s.sink, s.is_permanent) is distinct from (excluded.sink, excluded.is_permanent) or excluded.is_taken and not s.is_taken

-- name: adoption_history
-- Whether a relay has read the table for this adoption, and whether the adoption's cut-over is unfinished.
select exists (select from relay.source_tables s where s.name = %(table)s and s.adoption = %(adoption)s),
       exists (select from relay.cutovers c where c.adoption = %(adoption)s and c.finished_at is null)

-- name: triggers
-- For each table that has or had the capture trigger, return its current oid, whether the trigger fires (null if it is missing), and any
-- problem with its columns. The old name of a renamed table is omitted if the table still has the trigger.
with present as materialized (table relay.triggered_tables), wrong as materialized ({admin/source_tables/wrong_columns})
select n.name, c.oid as relid, p.fires,
       -- The trigger accepts the listed tables without a key column.
       (select min(w.problem) from wrong w
         where w.relid = c.oid and hashtextextended(c.oid::regclass::text, 0) <> all(relay.keyless_tables()))
  from (select s.name, s.relid from relay.source_tables s where s.adoption = '') s
  full join present p using (name)
 cross join lateral (select coalesce(s.name, p.name) as name) n
  left join lateral (select k.oid from pg_class k join pg_namespace m on m.oid = k.relnamespace
                      where m.nspname = (parse_ident(n.name))[1]::name and k.relname = (parse_ident(n.name))[2]::name) c on true
 where c.oid is not null or not exists (select from present r where r.relid = s.relid)
 order by n.name

-- name: adoptions
-- All current and former adoptions, with the reports of the running relays. An adoption that has not taken any rows yet is known only
-- from the reports. A job queue that no relay reports is omitted if its cut-over was finished or rolled back.
with reports as materialized (
  select a.name, a.report || jsonb_build_object('report_age_seconds', greatest(extract(epoch from now() - r.seen_at), 0)) as report
    from relay.live_relays r cross join lateral jsonb_each(r.adoptions) as a (name, report)
), adopted_tables as (
  select distinct on (name, adoption) *
    from (select s.name, s.adoption, s.sink, s.is_permanent, 1 as precedence from relay.source_tables s where s.adoption <> ''
           union all
          select r.report ->> 'table', r.name, r.report ->> 'sink', false, 2 from reports r where r.report ? 'table') k
   order by name, adoption, precedence
)
select k.name, k.adoption, k.sink,
       exists (select from relay.sinks s where s.name = k.sink and s.paused_at is not null) or c.share is not distinct from 0,
       coalesce(r.reports, '[]')::text, c.share
  from adopted_tables k
  left join relay.cutovers c on c.adoption = k.adoption
 cross join lateral (select jsonb_agg(r.report) as reports from reports r
                      where r.name = k.adoption and coalesce(r.report ->> 'table', k.name) = k.name) r
 where r.reports is not null or c.adoption is null or c.share > 0 and (c.finished_at is null or k.is_permanent)
 order by k.name, k.adoption

-- name: share
-- The share of an adoption's cut-over, which is null without one; whether its sink is paused; whether a relay of its service runs;
-- whether its table exists; and whether the cut-over has been at 100 percent.
select (select c.share from relay.cutovers c where c.adoption = %(adoption)s),
       exists (select from relay.sinks s where s.name = %(sink)s and s.paused_at is not null),
       exists (select from relay.live_relays r where {admin/services/of_relay} is not distinct from %(service)s::text),
       exists (select from pg_class k join pg_namespace n on n.oid = k.relnamespace
                where n.nspname = %(schema)s::name and k.relname = %(table)s::name),
       exists (select from relay.cutover_log l join relay.cutovers c using (adoption)
                where l.adoption = %(adoption)s and l.at >= c.started_at and l.share = 100)

-- name: names
select distinct name from relay.source_tables order by name

-- name: with_copies
-- The source tables that exist, whether they are registered in the database or only named in the configuration.
select distinct n.nspname || '.' || c.relname
  from pg_class c join pg_namespace n on n.oid = c.relnamespace
 where c.oid in (select t.relid from relay.triggered_tables t)
    or format('%%I.%%I', n.nspname, c.relname) in (select s.name from relay.source_tables s where s.adoption = '')
    or n.nspname || '.' || c.relname in (select s.name from relay.source_tables s union all select unnest(%(configured)s::text[]))
 order by 1

-- name: unbridged_copies
-- The tables in other schemas that have this table's name and all its columns, and that no adoption reads. The index on relname finds them.
select n.nspname || '.' || c.relname
  from pg_class bridged
  join pg_class c on c.relname = bridged.relname and c.oid <> bridged.oid
  join pg_namespace n on n.oid = c.relnamespace
 cross join lateral (select n.nspname || '.' || c.relname) as qualified (name)
 where bridged.relname = %(table)s::name and bridged.relnamespace = (select oid from pg_namespace where nspname = %(schema)s::name)
   and c.relkind in ('r', 'p') and c.relpersistence <> 't' and not c.relispartition and n.nspname <> 'relay'
   and not exists (select a.attname from pg_attribute a where a.attrelid = bridged.oid and a.attnum > 0 and not a.attisdropped
                   except
                   select a.attname from pg_attribute a where a.attrelid = c.oid)
   and qualified.name <> all (%(configured)s::text[])
   and not exists (select from relay.source_tables s where s.name = qualified.name or s.relid = c.oid)
   and not exists (select from relay.live_relays r cross join lateral jsonb_each(r.adoptions) as a (name, report)
                    where a.report ->> 'table' = qualified.name)
 order by 1

-- name: forget
delete from relay.source_tables s
 where s.name = %(table)s
   and case when s.adoption = '' then not exists (select from relay.triggered_tables t where t.name = s.name)
            else not exists (select from relay.live_relays r where r.adoptions -> s.adoption ->> 'table' = s.name) end
returning s.adoption, s.sink

-- name: label
-- The word for an adoption whose reports are the rows `a`. The rule is that of `describes_bridge`.
case when bool_or(a.report ->> 'native_workers' = 'none') then 'bridge' else 'adoption' end

-- name: wrong_columns
-- Capture triggers with a wrong argument, or whose table lacks a column. The rules are those of relay.capture().
with triggers as (
  select g.oid, g.tgname, g.tgrelid, g.tgargs,
         array(select a.attname::text from pg_attribute a
                where a.attrelid = g.tgrelid and a.attnum > 0 and not a.attisdropped order by a.attnum) as present
    from pg_proc p
    join pg_depend d on d.refclassid = 'pg_proc'::regclass and d.refobjid = p.oid and d.classid = 'pg_trigger'::regclass
   cross join lateral (select * from pg_trigger t where t.oid = d.objid offset 0) g
   where p.pronamespace = to_regnamespace('relay') and p.proname in ('capture', 'accept_debezium')
     and g.tgparentid = 0 and g.tgenabled <> 'D'
), {admin/source_tables/check_triggers}

-- name: check_triggers
-- The rest of a statement that begins with the CTE `triggers`.
names (name, aliases, default_column, required) as (
  values ('id', '{table.field.event.id}'::text[], 'id', true), ('aggregateid', '{key,table.field.event.key}', 'aggregateid', true),
         ('type', '{kind,table.field.event.type}', 'type', false), ('payload', '{table.field.event.payload}', 'payload', true),
         ('aggregatetype', '{route.by.field}', 'aggregatetype', false), ('headers', '{}', '', false),
         ('tracingspancontext', '{tracing.span.context.field}', 'tracingspancontext', false), ('header', '{}', '', false)
), arguments as (
  -- In tgargs each argument ends in a zero byte.
  select t.oid, a.ordinal, a.text, n.name, btrim(substr(a.text, strpos(a.text, '=') + 1)) as column_name
    from triggers t
   cross join lateral (
         select convert_from(decode(hex_match[1], 'hex'), getdatabaseencoding()) as text, ordinal
           from regexp_matches(encode(t.tgargs, 'hex'), '((?:[1-9a-f].|0[1-9a-f])*)00', 'g') with ordinality m (hex_match, ordinal)) a
    left join names n
      on strpos(a.text, '=') > 0
     and regexp_replace(btrim(split_part(a.text, '=', 1)), '^transforms\.[^.]+\.', '') = any (n.name || n.aliases)
), columns as (
  select t.oid, n.name, coalesce(arg.column_name, n.default_column) as column_name,
         coalesce(arg.column_name, n.default_column) = any(t.present) as is_present,
         coalesce(arg.column_name <> '' or n.name = 'payload' and arg.column_name = '', n.required) as required
    from triggers t cross join names n
    left join lateral (select a.column_name from arguments a where a.oid = t.oid and a.name = n.name order by a.ordinal desc limit 1) arg
      on true
   where n.name <> 'header'
), problems as (
  select oid, format('the unknown argument %L', text) as problem from arguments where name is null
   union all
  select a.oid, format('no column "%s" for a header, which its messages lack', a.column_name)
    from arguments a join triggers t using (oid)
   where a.name = 'header' and a.column_name <> '' and not array[a.column_name, substr(a.text, strpos(a.text, '=') + 1)] && t.present
   union all
  select c.oid, format('the large object "%s" as its payload, of which it sends only the number', c.column_name)
    from columns c join triggers t using (oid)
   where c.name = 'payload'
     and (select a.atttypid from pg_attribute a where a.attrelid = t.tgrelid and a.attname = c.column_name::name) = 'oid'::regtype
   union all
  select c.oid, format('no column "%s"', c.column_name)
    from columns c
   where not c.is_present
     and (c.required
          or c.name = 'type' and not exists (select from columns k where k.oid = c.oid and k.name = 'aggregatetype' and k.is_present))
)
select t.tgrelid as relid,
       format('trigger %I on %s has %s; the columns are %s', t.tgname, t.tgrelid::regclass,
              string_agg(p.problem, ' and ' order by p.problem), array_to_string(t.present, ', ')) as problem
  from triggers t join problems p using (oid)
 group by t.oid, t.tgname, t.tgrelid, t.present
