-- What the server's statistics say of a native table. This needs no right on the table, and reads none of its rows.
select pg_stat_get_live_tuples(c.oid) as rows, pg_stat_get_tuples_inserted(c.oid) as inserted,
       pg_stat_get_tuples_deleted(c.oid) as deleted
  from pg_class c
  join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = %(schema)s and c.relname = %(table)s and c.relkind = 'r'
