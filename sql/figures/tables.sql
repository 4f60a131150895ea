-- Size and vacuum of our tables, from the server's statistics. The days of a history or of the ledger count towards their parent.
select coalesce(parent.relname, c.relname)::text,
       sum(pg_stat_get_live_tuples(c.oid))::bigint, sum(pg_stat_get_dead_tuples(c.oid))::bigint,
       coalesce(sum(pg_total_relation_size(c.oid)), 0)::bigint,
       extract(epoch from max(pg_stat_get_last_autovacuum_time(c.oid)))::float8
  from pg_class c
  left join pg_inherits i on i.inhrelid = c.oid
  left join pg_class parent on parent.oid = i.inhparent
 where c.relnamespace = 'relay'::regnamespace and c.relkind = 'r'
 group by 1
 order by 1
