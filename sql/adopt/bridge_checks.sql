-- Tries a bridge's SQL before it is installed. These statements write nothing, and lock no row.

-- name: columns
-- A client sees a domain's base type here.
select * from (select (null::{jobs}).* offset 0) t limit 0

-- name: no_rows
(select (null::{jobs}).* limit 0)

-- name: any_row
select exists (select from (select * from {jobs} t limit 100000) t where {condition})

-- name: trial
-- The body of a DO block, because only PL/pgSQL can go on after an error. Each generated row replaces some values of a sampled
-- row. The prefix relay_ keeps the variables from clashing with names in the user's SQL.
#variable_conflict use_column
declare
  relay_row record;
  relay_clock timestamptz;
  relay_outcome text;
  relay_outcomes text[] := '{{}}';
  relay_deadline constant timestamptz := clock_timestamp() + {seconds} * interval '1 s';
begin
  perform set_config('plan_cache_mode', 'force_generic_plan', true);
  for relay_row in
    with relay_samples as materialized (
      select row_number() over () - 1 as relay_nth, t.* from {jobs} t where {among} limit {samples}
    )
    select s.*, g.item -> 'values' as relay_values, (g.item ->> 'clock')::timestamptz as relay_time
      from jsonb_array_elements({rows}::jsonb) with ordinality g (item, nth)
      left join relay_samples s on s.relay_nth = g.nth % (select greatest(count(*), 1) from relay_samples)
     where s.relay_nth is not null or g.item ->> 'clock' is not null
     order by g.nth
  loop
    relay_clock := coalesce(relay_row.relay_time, now());
{tests}
    exit when clock_timestamp() > relay_deadline;
  end loop;
  perform pg_catalog.set_config('relay.trial', relay_outcomes::text, true);
end

-- name: test
-- A poller's search_path can have a schema with other roles' functions, so a test and its columns qualify each of their own calls.
    begin
      perform pg_catalog.set_config('TimeZone', {time_zone}, true), pg_catalog.set_config('IntervalStyle', {interval_style}, true),
              pg_catalog.set_config('search_path', {search_path}, true);
      select (({test}) is true)::text into relay_outcome from (select {columns} offset 0) t;
    exception
      when others then
        relay_outcome := sqlstate;
    end;
    relay_outcomes := pg_catalog.array_append(relay_outcomes, relay_outcome);

-- name: run
do {body}

-- name: outcomes
select pg_catalog.current_setting('relay.trial')::text[]

-- name: sampled_column
relay_row.{column} as {column}

-- name: generated_column
case when relay_row.relay_values ? {name} then {value} else relay_row.{column} end as {column}

-- name: generated_value
(relay_row.relay_values ->> {name})::{type}

-- name: generated_label
(select l from pg_catalog.unnest(pg_catalog.enum_range(relay_row.{column})) l
  where pg_catalog.concat(l) = relay_row.relay_values ->> {name})

-- name: parse
-- Unlike EXPLAIN, this calls no function, not even an immutable one in the check of a domain.
prepare relay_update as {statement}

-- name: forget_parsed
deallocate relay_update

-- name: application_schemas
select n.nspname from pg_namespace n where n.nspname <> 'pg_catalog'

-- name: after_update
-- Whether a condition holds for the updated copy of the row t.
exists (select from (select {columns}) t where {condition})

-- name: at_a_later_time
-- The delays are close enough to fall between the end of a lease and the age at which a poller gives a row up.
exists (select from generate_series(0, 30) relay_steps (relay_step) where {condition})

-- name: later_clock
(relay_clock + 2 ^ relay_step * interval '1 s')

-- name: cast
({value})::{type} as {column}

-- name: like_column
-- This gives a constant the type of its column, without running the checks of a domain.
coalesce(case when false then t.{column} end, {value}) as {column}

-- name: same_column
t.{column}

-- name: fails_as_text
length(convert_from({value}, 'UTF8')) < 0

-- name: is_no_jid
({value}) !~ {pattern}

-- name: is_no_limit
({value}) <= 0

-- name: is_in_future
({value}) > now() + interval '1 min'

-- name: is_in_future_local
({value}) at time zone {time_zone} > now() + interval '1 min'

-- name: has_local_column
-- Whether one of these tables has a column with one of these names whose times have no zone.
select exists (select from unnest(%(schemas)s::name[], %(objects)s::name[]) o (schema, name)
                 join pg_namespace n on n.nspname = o.schema
                 join pg_class c on c.relnamespace = n.oid and c.relname = o.name
                 join pg_attribute a on a.attrelid = c.oid and a.attname = any (%(names)s::name[])
                where a.atttypid in ('timestamp'::regtype, 'date'::regtype))

-- name: has_function
-- Whether one of these objects is a function that is not built into PostgreSQL.
select exists (select from unnest(%(schemas)s::name[], %(objects)s::name[]) o (schema, name)
                 join pg_namespace n on n.nspname = o.schema and n.nspname <> 'pg_catalog'
                 join pg_proc p on p.pronamespace = n.oid and p.proname = o.name)

-- name: local_zones
-- The time zones other than UTC that a poller may get by default. A role that cannot change the table is no poller's.
select z.name
  from (select s.reset_val from pg_settings s where s.name = 'TimeZone'
         union
        select o.option_value
          from ({adopt/bridge/table}) t, pg_db_role_setting s, pg_options_to_table(s.setconfig) o
         where lower(o.option_name) = 'timezone'
           and (s.setrole = 0 or has_any_column_privilege(s.setrole, t.oid, 'update') or has_table_privilege(s.setrole, t.oid, 'delete'))
           and s.setdatabase in (0, (select d.oid from pg_database d where d.datname = current_database()))) z (name)
 where z.name !~* '^(etc/)?(utc|uct|gmt|gmt[+-]?0|greenwich|universal|zulu)$'
 order by 1

-- name: operator_schemas
-- The schemas of the extensions whose types the table uses, such as citext. A schema is left out if a role that this one does not
-- have to trust owns an operator there, or a function with one of the `names`, because that code would run with this role's rights.
select distinct t.typnamespace::regnamespace::text
  from ({adopt/bridge/table}) j
  join pg_attribute a on a.attrelid = j.oid and a.attname = any (%(names)s::name[])
  join pg_type c on c.oid = a.atttypid
  join pg_type t on t.oid in (c.oid, c.typbasetype) and t.typtype = 'b' and t.typnamespace <> 'pg_catalog'::regnamespace
 where not exists (
         select from (select o.oprowner from pg_operator o where o.oprnamespace = t.typnamespace
                       union
                      select p.proowner from pg_proc p where p.pronamespace = t.typnamespace and p.proname = any (%(names)s::name[])) o (id)
           join pg_roles r on r.oid = o.id
          where not r.rolsuper and r.rolname <> current_user)

-- name: worker
-- Until the schema is installed, the role may not exist. It will then have only what all roles have.
coalesce(to_regrole('relay_worker')::text, 'public')::name

-- name: missing_grants
-- The grants that relays lack on the objects with these schemas and names, other than the bridged table.
with named as (
  select n.oid as schema_id, o.name
    from unnest(%(schemas)s::name[], %(names)s::name[]) o (schema, name) join pg_namespace n on n.nspname = o.schema
   where n.nspname <> 'pg_catalog' and (o.schema, o.name) <> (%(schema)s, %(table)s)
)
select format('grant usage on schema %%s to relay_worker;', o.schema_id::regnamespace)
  from named o
 where not has_schema_privilege({adopt/bridge_checks/worker}, o.schema_id, 'usage')
   and o.schema_id <> (select t.relnamespace from ({adopt/bridge/table}) t)
 union
select format('grant %%s on %%s to relay_worker;', case c.relkind when 'S' then 'usage' else 'select' end, c.oid::regclass)
  from named o join pg_class c on c.relnamespace = o.schema_id and c.relname = o.name
 where case when c.relkind = 'S' then not has_sequence_privilege({adopt/bridge_checks/worker}, c.oid, 'usage')
            when c.relkind in ('r', 'p', 'v', 'm', 'f') then not has_any_column_privilege({adopt/bridge_checks/worker}, c.oid, 'select') end
 union
select format('grant execute on function %%s to relay_worker;', p.oid::regprocedure)
  from named o join pg_proc p on p.pronamespace = o.schema_id and p.proname = o.name
 where p.prokind <> 'p' and not has_function_privilege({adopt/bridge_checks/worker}, p.oid, 'execute')
 order by 1

-- name: code_with_queries
-- The triggers that a sent row fires, and the functions with these schemas and names, if they run statements with the caller's
-- privileges. The bits of tgtype are 8 for DELETE and 16 for UPDATE.
select distinct c.title
  from (select format('the trigger %%I', g.tgname), g.tgfoid
          from ({adopt/bridge/table}) t
          join pg_trigger g on g.tgrelid = any (t.oid || array(select relid::oid from pg_partition_tree(t.oid)))
         where not g.tgisinternal and g.tgenabled in ('O', 'A') and g.tgname !~ '^relay_'
           and g.tgtype & case when %(deletes)s then 8 else 16 end > 0
           and (%(deletes)s or cardinality(g.tgattr::smallint[]) = 0
                or exists (select from pg_attribute a
                            where a.attrelid = g.tgrelid and a.attnum = any (g.tgattr) and a.attname = any (%(changed)s::name[])))
         union all
        select format('the function %%I.%%I', o.schema, o.name), p.oid
          from unnest(%(schemas)s::name[], %(names)s::name[]) o (schema, name)
          join pg_namespace n on n.nspname = o.schema and n.nspname <> 'pg_catalog'
          join pg_proc p on p.pronamespace = n.oid and p.proname = o.name) c (title, function_id)
  join pg_proc p on p.oid = c.function_id
 where not p.prosecdef and pg_get_functiondef(p.oid) ~* '\m(insert\s+into|update\s+\S+(\s+\S+){0,2}\s+set|from|execute|perform|call)\M'
 order by 1
