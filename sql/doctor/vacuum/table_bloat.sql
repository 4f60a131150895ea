-- Tables that, with their indexes, take over 256 MiB and ten times what their rows need. Sizes are those of the last vacuum or
-- analyze, so no table is locked. Without statistics, a row counts as 2,000 bytes: larger values are stored outside.
with sizes as (
  select c.relname, greatest(t.n_live_tup, c.reltuples::bigint) as live,
         current_setting('block_size')::bigint
           * (c.relpages + (select coalesce(sum(x.relpages), 0)
                              from pg_index i join pg_class x on x.oid = i.indexrelid where i.indrelid = c.oid)) as bytes,
         100 + coalesce((select sum(s.avg_width * (1 - s.null_frac)) from pg_stats s
                          where s.schemaname = 'relay' and s.tablename = c.relname and not s.inherited), 2000) as width
    from pg_class c
    join pg_stat_user_tables t on t.relid = c.oid
   where t.schemaname = 'relay'
)
select format('relay.%I takes %s for about %s rows', relname, pg_size_pretty(bytes), to_char(live, 'FM999,999,999,990')),
       format('set lock_timeout = ''1s''; vacuum full relay.%I;', relname)
  from sizes
 where bytes > 256 * 1024 * 1024 and bytes > 10 * live * width
 order by relname
