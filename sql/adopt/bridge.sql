-- Sets up a bridge. Except for `known`, these statements work before the schema relay and its roles exist.

-- name: table
select c.oid, c.relnamespace, c.relrowsecurity, format('%%I.%%I', n.nspname, c.relname) as name,
       pg_has_role(c.relowner, 'usage') as is_owner, pg_has_role(n.nspowner, 'usage') as owns_schema
  from pg_class c join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = %(schema)s and c.relname = %(table)s

-- name: may_read
select has_schema_privilege(t.relnamespace, 'usage') and has_table_privilege(t.oid, 'select') and not ({adopt/bridge/is_filtered})
  from ({adopt/bridge/table}) t

-- name: is_filtered
row_security_active(t.oid)
and not exists (select from pg_policy p cross join unnest(p.polroles) r (id)
                 where p.polrelid = t.oid and p.polpermissive and pg_get_expr(p.polqual, p.polrelid) = 'true'
                   and case when r.id = 0 then true else pg_has_role(r.id, 'usage') end)

-- name: column_grantees
-- The relays' roles that may update single columns of the table t.
select g.grantee as id
  from pg_attribute a cross join aclexplode(a.attacl) g
 where a.attrelid = t.oid and not a.attisdropped and g.privilege_type = 'UPDATE'
   and case when g.grantee <> 0 then pg_has_role(g.grantee, to_regrole('relay_worker')::oid, 'usage') end

-- name: may_move
-- Whether the role r may read the rows of the table t, and finish them. Locking a row needs UPDATE on any column.
coalesce(has_any_column_privilege(r.id, t.oid, 'update') and (not %(deletes)s or has_table_privilege(r.id, t.oid, 'delete')), false)
and not exists (select from pg_attribute a
                 where a.attrelid = t.oid and a.attnum > 0 and not a.attisdropped
                   and (not has_column_privilege(r.id, t.oid, a.attnum, 'select')
                        or a.attname = any (%(changed)s::name[]) and not has_column_privilege(r.id, t.oid, a.attnum, 'update')))

-- name: steps
-- The fields of `Step`. A grant is required if this role lacks the privilege. The table's owner also grants it to relay_worker,
-- so that relays can use a restricted role. A grant on single columns is kept if it suffices, and otherwise gets those of `done`.
with t as ({adopt/bridge/table}), worker_access as (
  select case when %(deletes)s then 'select, update, delete'
              when exists ({adopt/bridge/column_grantees})
              then format('select, update (%%s)', (select string_agg(quote_ident(c), ', ') from unnest(%(changed)s::text[]) c))
              else 'select, update' end as privileges,
         to_regrole('relay_worker')::oid as worker,
         (select n.oid from pg_namespace n where n.nspname = 'relay') as relay_schema,
         exists (select from (select to_regrole('relay_worker')::oid union ({adopt/bridge/column_grantees})) r (id)
                  where {adopt/bridge/may_move}) as worker_may_move,
         exists (select from (select oid from pg_roles where rolname = current_user) r (id) where {adopt/bridge/may_move}) as may_move
    from t
), steps as (
  select s.*
    from t, worker_access w,
         lateral (select t.is_owner and (w.worker is not null or w.relay_schema is null)) g (may_grant),
         lateral (values
           (1, format('grant relay_worker to %%I;', current_user), false, false,
            pg_has_role(w.worker, 'usage') is not true
            and not (has_any_column_privilege(t.oid, 'update')
                     and coalesce((select has_table_privilege(c.oid, 'insert') from pg_class c
                                    where c.relnamespace = w.relay_schema and c.relname = 'claims'),
                                  has_database_privilege(current_database(), 'create')))),
           (2, format('grant usage on schema %%s to relay_worker;', t.relnamespace::regnamespace), t.owns_schema,
            may_grant and not coalesce(has_schema_privilege(w.worker, t.relnamespace, 'usage'),
                                       has_schema_privilege('public', t.relnamespace, 'usage')),
            not has_schema_privilege(t.relnamespace, 'usage')),
           (3, format('grant %%s on %%s to relay_worker;', w.privileges, t.name), t.is_owner,
            may_grant and not w.worker_may_move, not w.may_move),
           (4, format('create policy relay_worker on %%s to relay_worker using (true);', t.name), t.is_owner,
            may_grant and t.relrowsecurity and not exists (select from pg_policy p where p.polrelid = t.oid and p.polname = 'relay_worker'),
            {adopt/bridge/is_filtered}),
           (5, format('create or replace trigger relay_wake after insert on %%s execute function relay.wake_adoption();', t.name),
            t.is_owner,
            not exists (select from pg_trigger r join pg_proc f on f.oid = r.tgfoid
                         where r.tgrelid = t.oid
                           and (r.tgname = 'relay_wake' or f.pronamespace = w.relay_schema and f.proname = 'wake_adoption')),
            false)
         ) s (ordinal, sql, is_allowed, is_useful, is_required)
)
select sql, is_required, is_allowed, ordinal < 5 as is_grant from steps where is_useful or is_required order by ordinal

-- name: index
-- Returns whether this role owns the table, whether the index is valid (null if it does not exist), and whether another setup is
-- building or dropping it. A build continues after its relay has exited. The progress view hides the table and the index of
-- another role's build, so the locks and the session's name tell.
select t.is_owner, x.indisvalid,
       exists (select from pg_locks l
                 left join pg_stat_progress_create_index p on p.pid = l.pid
                 left join pg_stat_activity a on a.pid = p.pid
                where l.database = (select d.oid from pg_database d where d.datname = current_database())
                  and l.mode = 'ShareUpdateExclusiveLock'
                  and (x.indexrelid in (l.relation, p.index_relid) or l.relation = t.oid and a.application_name = 'relay setup'))
  from ({adopt/bridge/table}) t
  left join (pg_index x join pg_class c on c.oid = x.indexrelid) on x.indrelid = t.oid and c.relname = %(index)s::name

-- name: has_maintenance
-- Whether a session other than autovacuum holds or awaits the lock that a concurrent build needs.
select exists (select from ({adopt/bridge/table}) t
                 join pg_locks l on l.relation = t.oid and l.mode = 'ShareUpdateExclusiveLock'
                 join pg_stat_activity a on a.pid = l.pid
                where a.datname = current_database() and a.usesysid is not null)

-- name: roles
select t.is_owner, to_regrole('relay_worker') is not null, has_table_privilege(to_regrole('relay_worker')::oid, t.oid, 'select'),
       exists ({adopt/bridge/column_grantees})
  from ({adopt/bridge/table}) t

-- name: try_lock
select pg_try_advisory_lock(hashtext('relay setup'), 0)

-- name: try_pooled_lock
-- The lock expires, because the build may need this session's place in the pool. By then, `index` sees the build.
select pg_try_advisory_xact_lock(hashtext('relay setup'), 0), set_config('idle_in_transaction_session_timeout', '5s', true)

-- name: older_transactions
-- The open transactions that a concurrent build would wait for: those that write to the table, and those with a snapshot.
-- These columns of pg_stat_activity are visible to every role. Autovacuum has no user.
select distinct l.virtualtransaction
  from ({adopt/bridge/table}) t
 cross join pg_database d
 cross join pg_locks l
  left join pg_stat_activity a on a.pid = l.pid
 where d.datname = current_database() and l.pid is distinct from pg_backend_pid() and (l.pid is null or a.usesysid is not null)
   and (l.database = d.oid and l.relation = t.oid and l.mode not in ('AccessShareLock', 'RowShareLock')
        or a.datid = d.oid and a.backend_xmin is not null and not exists (select from pg_stat_progress_vacuum v where v.pid = l.pid))

-- name: is_awaited
-- Whether a session other than autovacuum or a setup waits for a table lock of this process.
select exists (select from pg_locks l join pg_stat_activity a on a.pid = l.pid
                where l.locktype = 'relation' and not l.granted and a.usesysid is not null and a.application_name <> 'relay setup'
                  and %(pid)s = any (pg_blocking_pids(l.pid)))

-- name: limit_waits
select set_config('lock_timeout', %(timeout)s, false), set_config('statement_timeout', '0', false)

-- name: interrupt_autovacuum
-- Autovacuum yields only to a session that has waited for deadlock_timeout. Waiting for this lock blocks no reader or writer.
-- But a migration's concurrent build may begin to wait for this session, and would lose a deadlock after twice that time.
select set_config('lock_timeout', (setting::integer * 1.8)::bigint::text, true) from pg_settings where name = 'deadlock_timeout';
lock table {table} in share update exclusive mode

-- name: drop_index
drop index concurrently if exists {index}

-- name: known
-- The names of this database's sinks and of its adoptions, and the adoption that has read this table before, if any.
select array(select s.name from relay.sinks s),
       array(select c.adoption from relay.cutovers c union select t.adoption from relay.source_tables t),
       (select min(t.adoption) from relay.source_tables t where t.name = %(table)s and t.adoption <> '')

-- name: former_sink
-- The fields of `FormerSink`, for the sink that was created with the table's last adoption and has its name. `relay adopt forget`
-- notes that sink in the audit log. There is no row if the sink may belong to another configuration, whose messages must not reach
-- a different broker.
select s.name, s.shards > 0, s.paused_reason
  from relay.sinks s
 where s.name = coalesce((select min(t.sink) from relay.source_tables t where t.name = %(table)s and t.sink = t.adoption),
                         (select a.filter ->> 'former_sink' from relay.audit a
                           where a.filter ->> 'source_table' = %(table)s order by a.id desc limit 1))
   and not exists (select from relay.routes r where r.sink = s.name)
   and not exists (select from relay.source_tables t where t.sink = s.name and t.name <> %(table)s)
   and not exists (select from relay.live_relays r where r.sinks ? s.name)
