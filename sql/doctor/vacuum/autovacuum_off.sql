-- Autovacuum is off for the server, or for a table of ours. Without track_counts it does not know where to go.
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
