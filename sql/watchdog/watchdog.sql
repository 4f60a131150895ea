-- `relay watchdog`: ends sessions that hold vacuum back for too long.

-- name: rights
-- The current role and database, and whether the role may see and end the sessions of other roles.
select current_user::text, current_database()::text,
       pg_has_role('pg_read_all_stats', 'usage'), pg_has_role('pg_signal_backend', 'usage')

-- name: protection
-- The reason why this session is protected from termination, or null if it is not. Returns no row if the session is gone. Reasons that a
-- session cannot forge come first. The query text is not read.
with target as (
  select * from pg_stat_activity where pid = %(pid)s
), target_roles as (
  -- All roles that the session's role inherits from, or can switch to with SET ROLE. A superuser is a member of every role.
  select r.* from target t, pg_roles r where pg_has_role(t.usesysid, r.oid, 'member')
), powers as (
  -- Server-wide privileges: role attributes and PostgreSQL's predefined roles. pg_database_owner is not server-wide, so it is excluded.
  select r.oid as role, power
    from pg_roles r,
         unnest(array[case when r.rolcreaterole or r.rolsuper then 'CREATEROLE' end,
                      case when r.rolcreatedb or r.rolsuper then 'CREATEDB' end,
                      case when r.rolbypassrls or r.rolsuper then 'BYPASSRLS' end,
                      case when starts_with(r.rolname, 'pg_') and r.rolname <> 'pg_database_owner' then r.rolname::text end]) power
   where power is not null
), extra_powers as (
  select power from powers where role in (select oid from target_roles)
  except
  select power from powers where pg_has_role(role, 'member')
), start_backup as (
  select oid from pg_proc
   where proname in ('pg_backup_start', 'pg_start_backup') and pronamespace = 'pg_catalog'::regnamespace
), dumps as (
  -- pg_dump can have any application_name, so it is also recognized by its locks on pg_extension and pg_depend, which it holds throughout.
  -- With --serializable-deferrable, it first waits for a safe snapshot.
  select a.* from pg_stat_activity a
   where a.application_name ~* '^(pg_dump|pg_basebackup|pgbackrest|barman|wal-g|pg_probackup|pgcopydb)'
      or a.wait_event = 'SafeSnapshot'
      or a.pid in (select pid from pg_stat_progress_copy where command = 'COPY TO')
      or a.pid in (select pid from pg_locks
                    where relation in ('pg_extension'::regclass, 'pg_depend'::regclass) and mode = 'AccessShareLock'
                    group by pid having count(distinct relation) = 2)
)
select case
         when t.backend_type = 'walsender' then 'replication sender'
         when t.backend_type is distinct from 'client backend' then coalesce(t.backend_type, 'unknown kind of process')
         when t.usename is null then 'unknown role'
         -- Termination would not roll the commit back, but would make it visible before the standby has it.
         when t.wait_event = 'SyncRep' then 'commit waits for a standby'
         when exists (select from target_roles where rolsuper) then 'superuser'
         -- has_function_privilege sees only this database's grants, whereas pg_shdepend covers all databases.
         when exists (select from target_roles r, start_backup f
                       where r.rolreplication
                          or has_function_privilege(r.oid, f.oid, 'execute')
                          or exists (select from pg_shdepend d
                                      where (d.classid, d.objid, d.refobjid) = ('pg_proc'::regclass, f.oid, r.oid)))
           then 'role may take backups'
         when exists (select from extra_powers)
           then (select 'role has more rights: ' || string_agg(power, ', ' order by power) from extra_powers)
         when t.pid in (select pid from dumps) then 'looks like a backup'
         -- The workers of pg_dump --jobs share its snapshot. Terminating such a session would not help vacuum while the dump runs.
         when t.backend_xid is null
              and exists (select from dumps d
                           where (d.usesysid, d.datid) = (t.usesysid, t.datid) and age(d.backend_xmin) >= age(t.backend_xmin))
           then 'may belong to a backup'
       end
  from target t

-- name: begin
-- Another transaction may hold an uncommitted audit row for the same session. The timeout lets the watchdog move on to other sessions.
select set_config('lock_timeout', '1s', true)

-- name: end_session
-- Terminate a session if it is still in the same transaction, and still matches its rule. Checking the transaction also guards against a
-- reused pid. PostgreSQL caches pg_stat_activity per transaction, so this must be our transaction's first read of that view.
-- pg_terminate_backend is in the select list, so that it runs only for a row that has passed every condition.
select pg_terminate_backend(pid)
  from pg_stat_activity
 where pid = %(pid)s
   and xact_start = timestamptz '2000-01-01 00:00:00+00' + %(began)s::bigint * interval '1 microsecond'
   and coalesce(backend_xid, backend_xmin)::text = %(xid)s
   and state = coalesce(%(state)s, state)
   and application_name = coalesce(%(application)s, application_name)
