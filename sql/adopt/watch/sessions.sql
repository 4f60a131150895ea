-- Sessions that use the native table of a cut-over now, or did with their last statement; relays are not counted. That
-- statement may name the table, or a function that does. What a session does may be hidden from this role
-- (pg_read_all_stats): then only a lock tells, which all can see.
with looked as materialized (
  select counts.relations, %(table)s::name::text as name from (
{counts}
  ) counts
   where cardinality(counts.relations) > 0
), called as materialized (
  select distinct p.proname::text as name
    from looked
    join pg_proc p on strpos(p.prosrc, looked.name) > 0 and p.prorettype <> 'trigger'::regtype and p.provolatile = 'v'
    join pg_namespace n on n.oid = p.pronamespace and n.nspname not in ('pg_catalog', 'information_schema', 'relay')
), seen as (
  select a.usename::text as role, coalesce(a.application_name, '') as application,
         coalesce(host(a.client_addr), '') as address,
         bool_or(coalesce(l.mode not in ('AccessShareLock', 'RowShareLock'), false) or calls.one
                 or a.query ~* '\m(insert|update|delete)\M') as writes
    from looked
   cross join pg_stat_activity a
   cross join lateral (select exists (select from called where strpos(a.query, called.name) > 0) as one) calls
    left join pg_locks l on l.pid = a.pid and l.relation = any (looked.relations)
         and l.database = (select d.oid from pg_database d where d.datname = current_database())
   where a.datname = current_database() and coalesce(a.backend_type, 'client backend') = 'client backend'
     and a.usename is not null and a.pid <> pg_backend_pid()
     and a.application_name not like 'outbox-relay %%' and a.application_name not like 'relay %%'
     and (l.relation is not null or calls.one or strpos(a.query, looked.name) > 0)
     and (a.state is distinct from 'idle' or a.state_change > now() - interval '1 minute')
   group by 1, 2, 3
)
insert into relay.native_sessions as s (adoption, role, application, address, writes)
select %(adoption)s, seen.role, seen.application, seen.address, seen.writes from seen
 order by 2, 3, 4
on conflict (adoption, role, application, address)
   do update set last_seen = clock_timestamp(), writes = s.writes or excluded.writes
