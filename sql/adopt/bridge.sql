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

-- name: steps
-- The fields of `Step`. A grant is required if this role lacks the privilege. The table's owner also grants it to relay_worker,
-- so that relays can use a restricted role. Locking a row needs UPDATE, even if the row is then deleted.
with t as ({adopt/bridge/table}), worker_access as (
  select array['select', 'update'] || case when %(deletes)s then array['delete'] end as privileges,
         to_regrole('relay_worker')::oid as worker,
         (select n.oid from pg_namespace n where n.nspname = 'relay') as relay_schema
), steps as (
  select s.*
    from t, worker_access w,
         lateral (select t.is_owner and (w.worker is not null or w.relay_schema is null)) g (may_grant),
         lateral (values
           (1, format('grant relay_worker to %%I;', current_user), false, false,
            pg_has_role(w.worker, 'usage') is not true
            and not (has_table_privilege(t.oid, 'update')
                     and coalesce((select has_table_privilege(c.oid, 'insert') from pg_class c
                                    where c.relnamespace = w.relay_schema and c.relname = 'claims'),
                                  has_database_privilege(current_database(), 'create')))),
           (2, format('grant usage on schema %%s to relay_worker;', t.relnamespace::regnamespace), t.owns_schema,
            may_grant and not coalesce(has_schema_privilege(w.worker, t.relnamespace, 'usage'),
                                       has_schema_privilege('public', t.relnamespace, 'usage')),
            not has_schema_privilege(t.relnamespace, 'usage')),
           (3, format('grant %%s on %%s to relay_worker;', array_to_string(w.privileges, ', '), t.name), t.is_owner,
            may_grant and exists (select from unnest(w.privileges) p where has_table_privilege(w.worker, t.oid, p) is not true),
            exists (select from unnest(w.privileges) p where not has_table_privilege(t.oid, p))),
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
-- Returns whether this role may build the index now, and whether the index is valid (null if the index does not exist). A build
-- continues after its relay has exited, and its index is invalid until it ends.
select t.is_owner and not exists (select from pg_stat_progress_create_index p where p.relid = t.oid and p.datname = current_database()),
       (select i.indisvalid from pg_index i join pg_class c on c.oid = i.indexrelid
         where i.indrelid = t.oid and c.relname = %(index)s::name)
  from ({adopt/bridge/table}) t

-- name: roles
select t.is_owner, to_regrole('relay_worker') is not null, has_table_privilege(to_regrole('relay_worker')::oid, t.oid, 'select')
  from ({adopt/bridge/table}) t

-- name: try_lock
-- The lock expires, because the build may need this session's place in a pool. By then, `index` sees the build.
select pg_try_advisory_xact_lock(hashtext('relay setup'), 0), set_config('idle_in_transaction_session_timeout', '5s', true)

-- name: limit_waits
select set_config('lock_timeout', %(timeout)s, false), set_config('statement_timeout', '0', false)

-- name: interrupt_autovacuum
-- Autovacuum yields only to a session that has waited for deadlock_timeout. Waiting for this lock blocks no reader or writer.
select set_config('lock_timeout', (setting::integer + 2000)::text, true) from pg_settings where name = 'deadlock_timeout';
lock table {table} in share update exclusive mode

-- name: drop_index
drop index concurrently if exists {index}

-- name: known
-- The names that are in use in this database, and the adoption that has read this table before, if any.
select array(select s.name from relay.sinks s union select c.adoption from relay.cutovers c union select t.adoption from relay.source_tables t),
       (select min(t.adoption) from relay.source_tables t where t.name = %(table)s and t.adoption <> '')

-- name: plan
-- Checks a statement without running it.
explain {statement}
