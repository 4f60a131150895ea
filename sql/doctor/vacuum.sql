-- Checks of `relay doctor` in the area "vacuum". Every statement is run, and is named after its finding code in
-- relay/doctor/kinds.toml. Each row has a description, a command that fixes it, and optionally a different code.

-- name: autovacuum_off
-- Autovacuum is off for the server, or for a table of ours. Without track_counts it cannot tell which tables need it.
select format('the server has %s = off', name), format('alter system set %s = on; select pg_reload_conf();', name)
  from pg_settings
 where name in ('autovacuum', 'track_counts') and setting = 'off'
union all
select format('relay.%I has autovacuum_enabled = off', c.relname),
       format('alter table relay.%I reset (autovacuum_enabled);', c.relname)
  from pg_class c
 cross join pg_options_to_table(c.reloptions) o
 where c.relnamespace = to_regnamespace('relay')
   and case when o.option_name = 'autovacuum_enabled' then not o.option_value::boolean end

-- name: autovacuum_settings
-- Settings that delay or slow down autovacuum on the two tables that every delivery changes. A table's setting overrides the server's.
-- `recommended_value` is the value that the migrations set, and `highest` is the highest acceptable value.
with recommendations (relname, name, recommended_value, highest) as (
  values ('outbox', 'autovacuum_vacuum_scale_factor', 0.02, 0.1),
         ('outbox', 'autovacuum_vacuum_threshold', 2000, 100000),
         ('outbox', 'autovacuum_vacuum_cost_delay', 0, 2),
         ('claims', 'autovacuum_vacuum_scale_factor', 0, 0.1),
         ('claims', 'autovacuum_vacuum_threshold', 500, 100000),
         ('claims', 'autovacuum_vacuum_cost_delay', 0, 2)
)
select format('relay.%I has %s = %s', w.relname, w.name, coalesce(o.option_value, s.setting)),
       format('alter table relay.%I set (%s = %s);', w.relname, w.name, w.recommended_value)
  from recommendations w
  join pg_class c on c.relname = w.relname and c.relnamespace = to_regnamespace('relay')
  join pg_settings s on s.name = w.name
  left join pg_options_to_table(c.reloptions) o on o.option_name = w.name
 where coalesce(o.option_value, s.setting)::numeric > w.highest
union all
select format('the server has autovacuum_naptime = %s', current_setting(name)),
       'alter system set autovacuum_naptime = ''1min''; select pg_reload_conf();'
  from pg_settings
 where name = 'autovacuum_naptime' and setting::int > 300

-- name: dead_rows
-- Tables with many dead rows that have not been vacuumed for five minutes. Dead rows alone are normal in a busy queue.
select format('relay.%I has about %s dead rows and %s live ones; last vacuum: %s', t.relname,
              to_char(t.n_dead_tup, 'FM999,999,999,990'), to_char(t.n_live_tup, 'FM999,999,999,990'),
              coalesce(to_char(v.last at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS "UTC"'), 'never')),
       format('vacuum (verbose) relay.%I;', t.relname)
  from pg_stat_user_tables t
 cross join greatest(t.last_vacuum, t.last_autovacuum) as v (last)
 where t.schemaname = 'relay' and t.n_dead_tup > 100000 + t.n_live_tup / 5
   and coalesce(v.last < now() - interval '5 minutes', true)
   and t.relid not in (select relid from pg_stat_progress_vacuum where datname = current_database() and relid is not null)
 order by t.relname

-- name: table_bloat
-- Tables that, with their indexes, use over 256 MiB and ten times the space that their rows need. Sizes come from the last vacuum or
-- analyze, so no table is locked. Without statistics, a row counts as 2,000 bytes, because larger values are moved to TOAST. Columns with
-- message content never have statistics, and count as 500 bytes in total.
with sizes as (
  select c.relname, greatest(t.n_live_tup, c.reltuples::bigint) as live,
         current_setting('block_size')::bigint
           * (c.relpages + (select coalesce(sum(x.relpages), 0)
                              from pg_index i join pg_class x on x.oid = i.indexrelid where i.indrelid = c.oid)) as bytes,
         100 + coalesce((select sum(s.avg_width * (1 - s.null_frac)) from pg_stats s
                          where s.schemaname = 'relay' and s.tablename = c.relname and not s.inherited), 2000)
             + case when exists (select from pg_attribute a where a.attrelid = c.oid and a.attnum > 0 and a.attstattarget = 0)
                    then 500 else 0 end as width
    from pg_class c
    join pg_stat_user_tables t on t.relid = c.oid
   where t.schemaname = 'relay'
)
select format('relay.%I takes %s for about %s rows', relname, pg_size_pretty(bytes), to_char(live, 'FM999,999,999,990')),
       format('set lock_timeout = ''1s''; vacuum full relay.%I;', relname)
  from sizes
 where bytes > 256 * 1024 * 1024 and bytes > 10 * live * width
 order by relname
