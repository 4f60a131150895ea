-- Sessions with a lock that stops writes to a table of ours. One that only waits for such a lock stops them too: they queue behind it.
-- Without pg_read_all_stats, another role's age is null. Then the days of the history and of the ledger are left out: relays lock them
-- themselves, briefly.
select format('session %s (role %I, application %L) %s a lock that stops writes to %s', l.pid, a.usename, a.application_name,
              case when l.granted then 'holds' else 'waits for' end,
              string_agg(distinct format('relay.%I', c.relname), ', ')),
       format('select pg_catalog.pg_terminate_backend(pid) from pg_catalog.pg_locks where pid = %s and virtualxid = %L;',
              l.pid, l.virtualtransaction)
  from pg_locks l
  join pg_class c on c.oid = l.relation
  join pg_namespace n on n.oid = c.relnamespace
  join pg_stat_activity a on a.pid = l.pid
 where l.database = (select oid from pg_database where datname = current_database())
   and n.nspname = 'relay' and c.relkind = 'r'
   and l.mode in ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
   and a.usename is not null
   and coalesce(a.xact_start < now() - interval '2 seconds', not exists (select from pg_inherits i where i.inhrelid = c.oid))
 group by l.pid, l.virtualtransaction, l.granted, a.usename, a.application_name
 order by l.pid
