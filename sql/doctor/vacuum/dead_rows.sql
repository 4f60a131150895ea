-- Tables with many dead rows, and no vacuum now or in the last five minutes. A busy queue has many, and is vacuumed often.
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
