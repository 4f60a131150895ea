-- Detection of a library's own workers, beside which a relay moves jobs more slowly.

-- name: counts
-- The oids of the native table and its partitions or children, and their total numbers of changed (updated or deleted) and of
-- inserted rows. Any role may read these statistics.
with recursive family (relid) as (
  select c.oid from pg_class c join pg_namespace n on n.oid = c.relnamespace
   where n.nspname = %(schema)s and c.relname = %(table)s
  union
  select i.inhrelid from family f join pg_inherits i on i.inhparent = f.relid
)
select coalesce(array_agg(relid), '{}') as relations,
       coalesce(sum(pg_stat_get_tuples_updated(relid) + pg_stat_get_tuples_deleted(relid)), 0)::bigint as changes,
       sum(pg_stat_get_tuples_inserted(relid))::bigint as inserts
  from family

-- name: own_changes
select coalesce(sum(o.changes), 0)::bigint as changes from relay.own_changes o where o.native = %(native)s

-- name: unreported
-- Counts the rows of the native table that this session has updated or deleted, but not yet reported to PostgreSQL's statistics.
-- The count can include the session's earlier transactions, and behind a pooler a native worker may have run those. So the relay reads
-- the count before and after a batch, and records only the difference.
-- The search_path may include the native schema. Each call has exact argument types or is qualified with pg_catalog, so that no function in
-- that schema can be a closer match.
select sum(pg_stat_get_xact_tuples_updated(relid) + pg_stat_get_xact_tuples_deleted(relid))::bigint as changes
  from pg_catalog.unnest(%(relations)s::oid[]) relid

-- name: count
-- Adds this transaction's changes of the native table to relay.own_changes. A session normally flushes its statistics once a
-- second; this forces a flush at the commit, so that both numbers grow together.
with this_transaction as materialized (
  select u.changes - %(before)s::bigint as changes, pg_stat_force_next_flush() from (
{unreported}
  ) u
), updated_slot as (
  update relay.own_changes o
     set changes = o.changes + this_transaction.changes
    from this_transaction
   where o.native = %(native)s::text
     and o.slot = (select f.slot from relay.own_changes f where f.native = %(native)s::text limit 1 for update skip locked)
  returning true
)
insert into relay.own_changes (native, changes)
select %(native)s::text, this_transaction.changes from this_transaction where not exists (select from updated_slot)

-- name: sessions
-- Records the sessions, other than relays, whose current or last statement names the native table, or a function that does.
-- Without pg_read_all_stats, other roles' statements are hidden; then only their locks reveal them.
with native_table as materialized (
  select counts.relations, %(table)s::name::text as name from (
{counts}
  ) counts
   where cardinality(counts.relations) > 0
), native_functions as materialized (
  select distinct p.proname::text as name
    from native_table
    join pg_proc p on strpos(p.prosrc, native_table.name) > 0 and p.prorettype <> 'trigger'::regtype and p.provolatile = 'v'
    join pg_namespace n on n.oid = p.pronamespace and n.nspname not in ('pg_catalog', 'information_schema', 'relay')
), client_sessions as (
  select a.usename::text as role, coalesce(a.application_name, '') as application,
         coalesce(host(a.client_addr), '') as address,
         bool_or(coalesce(l.mode not in ('AccessShareLock', 'RowShareLock'), false) or calls.uses_table
                 or a.query ~* '\m(insert|update|delete)\M') as writes
    from native_table
   cross join pg_stat_activity a
   cross join lateral (select exists (select from native_functions where strpos(a.query, native_functions.name) > 0) as uses_table) calls
    left join pg_locks l on l.pid = a.pid and l.relation = any (native_table.relations)
         and l.database = (select d.oid from pg_database d where d.datname = current_database())
   where a.datname = current_database() and coalesce(a.backend_type, 'client backend') = 'client backend'
     and a.usename is not null and a.pid <> pg_backend_pid()
     and a.application_name not like 'outbox-relay %%' and a.application_name not like 'relay %%'
     and (l.relation is not null or calls.uses_table or strpos(a.query, native_table.name) > 0)
     and (a.state is distinct from 'idle' or a.state_change > now() - interval '1 minute')
   group by 1, 2, 3
)
insert into relay.native_sessions as s (adoption, role, application, address, writes)
select %(adoption)s, client_sessions.role, client_sessions.application, client_sessions.address, client_sessions.writes from client_sessions
 order by 2, 3, 4
on conflict (adoption, role, application, address)
   do update set last_seen = clock_timestamp(), writes = s.writes or excluded.writes

-- name: inserts
-- Records the table's insert count, which also reveals clients that are too brief for `sessions`. A count that has fallen (after
-- a reset of the statistics, or a dropped partition) may still include new inserts.
with table_stats as (
{counts}
)
update relay.cutovers c
   set inserts = table_stats.inserts,
       inserted_at = case when table_stats.inserts <> c.inserts and table_stats.inserts > 0 then clock_timestamp() else c.inserted_at end
  from table_stats
 where c.adoption = %(adoption)s and c.inserts is distinct from table_stats.inserts
