-- What keeps vacuum from removing dead rows of this database, as far as this server knows. Runs on a primary and on a standby.
--
-- A snapshot counts in its own database. A transaction id counts in every database, because every new snapshot is as old as the
-- oldest running id. A standby reports the snapshots of all its databases, but only with hot_standby_feedback.
-- Not listed: VACUUM, which other vacuums ignore; parallel workers, which share the snapshot of their leader; catalog_xmin of a
-- logical slot, which keeps rows of the system catalogs only. The text of a query is never read: it may hold payloads and secrets.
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
-- As bytes: a name has the encoding of the database in which it was given, and may be invalid here.
select kind, textsend(name), xid_age, extract(epoch from clock_timestamp() - since)::float8, writes,
       pid, textsend(role), application_name, textsend(database), state, host(client_addr), backend_type,
       since, xid::text, extract(epoch from clock_timestamp() - state_change)::float8
  from holders
 where not pg_is_in_recovery() or current_setting('hot_standby_feedback')::boolean
