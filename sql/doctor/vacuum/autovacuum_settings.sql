-- Settings that make autovacuum late or slow for the two tables that every delivery changes: the table's own value, else
-- the server's. Each has the value of the migrations, and the highest that is no finding.
with wanted (relname, name, ours, highest) as (
  values ('outbox', 'autovacuum_vacuum_scale_factor', 0.02, 0.1),
         ('outbox', 'autovacuum_vacuum_threshold', 2000, 100000),
         ('outbox', 'autovacuum_vacuum_cost_delay', 0, 2),
         ('claims', 'autovacuum_vacuum_scale_factor', 0, 0.1),
         ('claims', 'autovacuum_vacuum_threshold', 500, 100000),
         ('claims', 'autovacuum_vacuum_cost_delay', 0, 2)
)
select format('relay.%I has %s = %s', w.relname, w.name, coalesce(o.option_value, s.setting)),
       format('alter table relay.%I set (%s = %s);', w.relname, w.name, w.ours)
  from wanted w
  join pg_class c on c.relname = w.relname and c.relnamespace = to_regnamespace('relay')
  join pg_settings s on s.name = w.name
  left join pg_options_to_table(c.reloptions) o on o.option_name = w.name
 where coalesce(o.option_value, s.setting)::numeric > w.highest
union all
select format('the server has autovacuum_naptime = %s', current_setting(name)),
       'alter system set autovacuum_naptime = ''1min''; select pg_reload_conf();'
  from pg_settings
 where name = 'autovacuum_naptime' and setting::int > 300
