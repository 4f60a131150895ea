-- Statements about sessions, transactions, locks and the vacuum horizon, for all parts of the relay. Run by relay/database/.

-- name: backend_pid
-- Detects a pooler or a proxy: behind one, this pid differs from the one reported at connect.
select pg_catalog.pg_backend_pid()

-- name: rename
-- The name tells other relays which sink's lease applies if the session stalls.
select set_config('application_name', %(name)s, false) where starts_with(current_setting('application_name'), 'outbox-relay ')

-- name: begin
-- Apply the settings that all statements rely on. This runs once per session, or once per transaction behind a transaction pooler. The
-- first three columns identify the backend (relay/database/backends.py).
--
-- - The search_path excludes schemas in which another role could override an operator.
-- - Commits are synchronous, because a claim lost in a crash would leave no token to check against the broker's fence.
-- - Warnings are enabled, because only a warning reports that a commit's wait for a standby was cancelled.
-- - Our inserts do not notify. A notifying commit that waits for a standby would block all notifying writers.
-- - JIT is off, because compiling the status statement takes seconds.
-- - The planner settings repeat relay/database/session.py, because a pooler drops startup options.
-- - The timeouts stop abandoned statements and transactions from awaiting or holding locks. A role's shorter timeouts are kept.
--   tcp_user_timeout ends a backend that is blocked sending its result.
select pg_catalog.pg_backend_pid(),
       pg_catalog.date_part('epoch', pg_catalog.pg_postmaster_start_time()),
       pg_catalog.date_part('epoch', pg_catalog.now()),
       pg_catalog.set_config('search_path', 'pg_catalog,pg_temp', %(local)s),
       pg_catalog.set_config('synchronous_commit', 'on', %(local)s),
       pg_catalog.set_config('client_min_messages', 'notice', %(local)s),
       pg_catalog.set_config('standard_conforming_strings', 'on', %(local)s),
       pg_catalog.set_config('array_nulls', 'on', %(local)s),
       pg_catalog.set_config('relay.notify', 'off', %(local)s),
       pg_catalog.set_config('tcp_user_timeout', %(timeout)s::pg_catalog.text, %(local)s),
       pg_catalog.set_config('jit', 'off', %(local)s),
       pg_catalog.set_config('enable_seqscan', 'off', %(local)s),
       pg_catalog.set_config('enable_bitmapscan', 'off', %(local)s),
       pg_catalog.set_config('enable_sort', 'off', %(local)s),
       (select pg_catalog.count(pg_catalog.set_config(name, %(timeout)s::pg_catalog.text, %(local)s))
          from (values ('statement_timeout'), ('idle_in_transaction_session_timeout')) timeouts (name)
         where pg_catalog.current_setting(name) operator(pg_catalog.=) '0'
            or pg_catalog.current_setting(name)::interval operator(pg_catalog.>) %(timeout)s::pg_catalog.text::interval)

-- name: as_login_role
-- Switch to the login role for the rest of the transaction. Our sessions belong to that role, so a role chosen with SET ROLE cannot inspect
-- them.
select pg_catalog.set_config('role', 'none', true), pg_catalog.set_config('search_path', 'pg_catalog,pg_temp', true)

-- name: lost_backends
-- For each given backend that still exists, return its 1-based position, and whether it waits for a synchronous standby. The time checks
-- exclude a new backend that reuses the pid, and a pooled backend that now serves another client.
select lost.ordinal, a.wait_event is not distinct from 'SyncRep'
  from unnest(%(pid)s::integer[], %(server_started)s::float8[], %(seen_at)s::float8[], %(is_pooled)s::boolean[])
       with ordinality as lost (pid, server_started, seen_at, is_pooled, ordinal)
  join pg_stat_activity a on a.pid = lost.pid
 where lost.server_started = date_part('epoch', pg_postmaster_start_time())
   and date_part('epoch', a.backend_start) <= lost.seen_at
   and (not lost.is_pooled or date_part('epoch', a.xact_start) = lost.seen_at or a.wait_event = 'SyncRep')

-- name: terminate
select pg_terminate_backend(pid) from unnest(%(pids)s::integer[]) as pid

-- name: row_security
-- Tables with row security, unless a policy shows every row to everybody; each with whether it applies to this role.
select c.relname::text, pg_catalog.row_security_active(c.oid)
  from pg_catalog.pg_class c
  join pg_catalog.pg_namespace n on n.oid = c.relnamespace
 where n.nspname = 'relay' and c.relrowsecurity
   and not (exists (select from pg_catalog.pg_policy p
                     where p.polrelid = c.oid and p.polpermissive and p.polcmd = '*'
                       and (0 = any(p.polroles)
                            or (select r.oid from pg_catalog.pg_roles r where r.rolname = current_user) = any(p.polroles))
                       and pg_catalog.pg_get_expr(p.polqual, p.polrelid) = 'true'
                       and coalesce(pg_catalog.pg_get_expr(p.polwithcheck, p.polrelid), 'true') = 'true')
            and not exists (select from pg_catalog.pg_policy p where p.polrelid = c.oid and not p.polpermissive))
 order by c.relname

-- name: schema_digest
-- A value that changes with the schema's tables, columns, indexes, triggers and functions. Daily partitions are left out.
with relations as (
  select c.oid, c.relname from pg_class c
   where c.relnamespace = to_regnamespace('relay') and c.relname !~ '^(history|ledger)_[0-9]{8}'
), parts (part) as (
  select relname::text from relations
   union all
  select concat(r.relname, '.', a.attname) from relations r join pg_attribute a on a.attrelid = r.oid
   union all
  select concat(t.oid, ':', t.xmin) from relations r join pg_trigger t on t.tgrelid = r.oid
   union all
  select concat(p.proname, ':', p.oid, ':', hashtextextended(p.prosrc, 0))
    from pg_proc p where p.pronamespace = to_regnamespace('relay')
)
select hashtextextended(coalesce(string_agg(part, ',' order by part), ''), 0)::text from parts

-- name: brief_lock_wait
-- For the rest of the transaction, wait 20 ms at most for a lock.
select set_config('lock_timeout', '20ms', true)

-- name: lock_holders
-- The sessions that hold the migration lock, or a lock on any table of the schema.
select l.pid, coalesce(nullif(a.application_name, ''), a.backend_type), coalesce(a.state, 'hidden')
  from pg_locks l join pg_stat_activity a on a.pid = l.pid
 where l.granted and l.pid <> pg_backend_pid()
   and l.database = (select oid from pg_database where datname = current_database())
   and (l.relation in (select c.oid from pg_class c join pg_namespace n on n.oid = c.relnamespace
                        where n.nspname = %(schema)s)
        or l.locktype = 'advisory' and l.objsubid = 1
           and l.classid::bigint << 32 | l.objid::bigint = hashtextextended('relay.migrations', 1))
 group by 1, 2, 3
 order by 1

-- name: horizon_server
-- Whether this server is a standby, and whether this role sees the state and the times of other roles' sessions.
select pg_is_in_recovery(), pg_has_role('pg_read_all_stats', 'usage')

-- name: horizon_holders
-- The sessions, slots and prepared transactions that stop vacuum from removing this database's dead rows. Also runs on a standby.
--
-- A snapshot affects only its own database. A transaction id affects all databases, because every new snapshot is as old as the oldest
-- running transaction. With hot_standby_feedback, a standby reports the snapshots of all its databases.
-- The result omits VACUUM, which other vacuums ignore; parallel workers, which share their leader's snapshot; and a logical slot's
-- catalog_xmin, which affects only system catalogs. Query texts are never read, because they may contain payloads and secrets.
with sessions as (
  select a.*, a.datid is null and a.pid in (select pid from pg_stat_replication) as feeds_standby
    from pg_stat_activity a
   where a.pid <> pg_backend_pid()
), holders as (
  select case when feeds_standby then 'standby' else 'session' end as kind,
         case when feeds_standby then application_name else pid::text end as name,
         greatest(age(backend_xid), age(backend_xmin)) as xid_age,
         case when not feeds_standby then xact_start end as since,
         backend_xid is not null as writes,
         pid, usename::text as role, application_name, datname::text as database, state, client_addr, backend_type,
         coalesce(backend_xid, backend_xmin) as xid, state_change
    from sessions
   where (backend_xid is not null
          or backend_xmin is not null and (datname = current_database() or feeds_standby or pg_is_in_recovery()))
     and leader_pid is null
     and pid not in (select pid from pg_stat_progress_vacuum)
  union all
  select 'slot', s.slot_name::text, age(s.xmin), null, false,
         s.active_pid, a.usename::text, a.application_name, s.database::text,
         case when s.active then 'active' else 'inactive' end, a.client_addr, a.backend_type, s.xmin, null
    from pg_replication_slots s left join sessions a on a.pid = s.active_pid
   where s.xmin is not null
  union all
  select 'prepared', gid, age(transaction), prepared, true, null, owner::text, null, database::text, 'prepared', null, null,
         transaction, null
    from pg_prepared_xacts
   where not pg_is_in_recovery()
)
-- Names are returned as bytes, because a name from another database may be invalid in this database's encoding.
select kind, textsend(name), xid_age, extract(epoch from clock_timestamp() - since)::float8, writes,
       pid, textsend(role), application_name, textsend(database), state, host(client_addr), backend_type,
       since, xid::text, extract(epoch from clock_timestamp() - state_change)::float8
  from holders
 where not pg_is_in_recovery() or current_setting('hot_standby_feedback')::boolean

-- name: missing_privileges
-- What this role lacks on the tables through which a relay learns what belongs to other services, and records what it reads. A relay needs
-- them only now and then, so a missing privilege would otherwise show long after a deployment.
select pg_catalog.format('%s on relay.%s', needed.privilege, needed.name)
  from (values ('adoption_owners', 'select'), ('audit', 'select'), ('triggered_tables', 'select'),
               ('source_tables', 'select'), ('source_tables', 'insert'), ('source_tables', 'update')) needed (name, privilege)
 where not pg_catalog.has_table_privilege(pg_catalog.format('relay.%s', needed.name), needed.privilege)
