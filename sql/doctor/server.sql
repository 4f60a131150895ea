-- Checks of `relay doctor` in the area "server". Every statement is run, and is named after its finding code in
-- relay/doctor/kinds.toml. Each row has a description, a command that fixes it, and optionally a different code.

-- name: commits_wait
-- Commits wait for a synchronous standby: none is connected, or one has not answered for a while.
-- Without pg_read_all_stats, the state of a standby is null, and only the waits of our own role show.
select format('commits wait for a standby: synchronous_standby_names is %L', current_setting('synchronous_standby_names')),
       'select application_name, state, sync_state, flush_lag from pg_catalog.pg_stat_replication;'
 where current_setting('synchronous_standby_names') <> ''
   and not pg_is_in_recovery()
   and (not exists (select from pg_stat_replication where sync_state is null or sync_state in ('sync', 'quorum'))
        or exists (select from pg_stat_activity where wait_event = 'SyncRep' and query_start < now() - interval '5 seconds'))

-- name: citus_unsupported
-- Citus lists its tables in pg_dist_partition. Only the size of that catalog is read, because a query of it would fail without Citus.
select c.warning, null::text,
       case when pg_relation_size(to_regclass('pg_catalog.pg_dist_partition')) = 0 then 'citus_unused' else 'citus_unsupported' end
  from ({database/migrate/citus}) c (warning)

-- name: encoding
select format('database %I has the encoding %s', current_database(), current_setting('server_encoding')),
       format('create database %I template template0 encoding ''UTF8'' locale ''C'';', left(current_database(), 50) || '_utf8')
 where current_setting('server_encoding') <> 'UTF8'

-- name: role_timeouts
-- Roles that use this database, and whose transactions or statements have no limit. transaction_timeout (PostgreSQL 17) limits
-- both. Superusers and the owner of the schema do maintenance, so their statements may take long.
with stored as (
  select s.setrole, s.setdatabase, o.option_name as name, o.option_value as value
    from pg_db_role_setting s
   cross join pg_options_to_table(s.setconfig) o
   where s.setdatabase in (0, (select oid from pg_database where datname = current_database()))
), roles as (
  select r.oid, r.rolname,
         r.rolsuper or r.oid in (select nspowner from pg_namespace where nspname = 'relay') as maintains
    from pg_roles r
   where r.rolcanlogin and has_database_privilege(r.oid, current_database(), 'connect')
     and (r.oid in (select usesysid from pg_stat_activity where datname = current_database())
          or not r.rolsuper and exists (select from pg_roles g
                                         where g.rolname in ('relay_writer', 'relay_worker')
                                           and pg_has_role(r.oid, g.oid, 'member')))
), limited as (
  -- The most specific setting applies. reset_val shows the server's default, unless the connected role overrides it.
  select r.oid, p.name
    from roles r
   cross join pg_settings p
   where p.name in ('idle_in_transaction_session_timeout', 'statement_timeout', 'transaction_timeout')
     and coalesce((select s.value from stored s where s.name = p.name and s.setrole in (r.oid, 0)
                    order by s.setrole desc, s.setdatabase desc limit 1),
                  case when not exists (select from stored s
                                         where s.name = p.name and pg_get_userbyid(s.setrole) = session_user)
                       then p.reset_val end,
                  '0') ~ '[1-9]'
)
select format('role %I has no %s', r.rolname, string_agg(w.name, ' and no ' order by w.name)),
       string_agg(format('alter role %I in database %I set %s = ''5min'';', r.rolname, current_database(), w.name),
                  ' ' order by w.name)
  from roles r
 cross join (values ('idle_in_transaction_session_timeout'), ('statement_timeout')) w (name)
 where not (r.maintains and w.name = 'statement_timeout')
   and not exists (select from limited l where l.oid = r.oid and l.name in (w.name, 'transaction_timeout'))
 group by r.rolname
 order by r.rolname

-- name: sequence_half_used
-- Sequences that are more than half used. The application's sequences are included, because messages are written in the same transactions
-- as its rows. The owning column's type may overflow before the sequence does. Unreadable sequences are reported unless they have 64 bits.
with sequences as (
  select s.seqrelid::regclass as name, d.refobjid::regclass as of_table, a.attname, s.seqstart as first,
         s.seqincrement > 0 as rises,
         case a.atttypid when 'smallint'::regtype then 32767 when 'integer'::regtype then 2147483647 end as column_max,
         s.seqmin, s.seqmax, has_sequence_privilege(s.seqrelid, 'select, usage') as is_readable
    from pg_sequence s
    join pg_class c on c.oid = s.seqrelid
    left join pg_depend d on d.classid = 'pg_class'::regclass and d.objid = s.seqrelid
                         and d.refclassid = 'pg_class'::regclass and d.deptype in ('a', 'i')
    left join pg_attribute a on a.attrelid = d.refobjid and a.attnum = d.refobjsubid
   where not s.seqcycle and c.relpersistence <> 't'
), used as (
  select *, case when rises then least(seqmax, column_max) else greatest(seqmin, -column_max - 1) end as last,
         case when is_readable then pg_sequence_last_value(name) end as value
    from sequences
)
select format('sequence %s is at %s; its limit is %s', name, value, last),
       -- The command logs in as the table's owner, because ALTER COLUMN runs the table's check constraints with the caller's privileges,
       -- and the owner controls that code. SET ROLE is not enough, because the code could undo it.
       case when column_max is null or o.rolsuper then change
            else (select 'psql ' || string_agg(format('--%s=''%s''', key, replace(word, '''', '''\''''')), ' ' order by key desc)
                    from (values ('username', o.rolname::text), ('dbname', current_database()), ('command', change)) w (key, word))
       end,
       'sequence_half_used'
  from used
  join pg_class c on c.oid = used.name
  join pg_roles o on o.oid = c.relowner
 cross join concat(case when column_max is not null then format('alter table %s alter column %I type bigint; ', of_table, attname) end,
                   format('alter sequence %s as bigint no %s;', name, case when rises then 'maxvalue' else 'minvalue' end)) change
 where abs(value::numeric - first) > abs(last::numeric - first) / 2
union all
select format('sequences of schema %I that are smaller than bigint and that this role may not read: %s', n.nspname, count(*)),
       format('grant select on all sequences in schema %I to %I;', n.nspname, current_user),
       'not_checked'
  from used
  join pg_class c on c.oid = used.name
  join pg_namespace n on n.oid = c.relnamespace
 where not is_readable and abs(last::numeric) < 2 ^ 62
 group by n.nspname

-- name: table_locked
-- Sessions that hold or wait for a lock that blocks writes to our tables. A waiting session counts, because writers queue behind it.
-- Without pg_read_all_stats, the age of another role's transaction is unknown. The daily history and ledger tables are then ignored,
-- because relays lock them briefly.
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

-- name: time_zone
-- Time zones other than UTC, in this session or in a role's default settings.
with zones as (
  select 'this session' as subject, current_setting('TimeZone') as zone, format('database %I', current_database()) as target
  union all
  select format('role %I', r.rolname), o.option_value, format('role %I in database %I', r.rolname, current_database())
    from pg_roles r
   cross join lateral (
         select o.option_value
           from pg_db_role_setting s
          cross join pg_options_to_table(s.setconfig) o
          where s.setrole = r.oid and lower(o.option_name) = 'timezone'
            and s.setdatabase in (0, (select oid from pg_database where datname = current_database()))
          order by s.setdatabase desc limit 1) o
)
select format('%s has the time zone %s', subject, zone), format('alter %s set timezone = ''UTC'';', target)
  from zones
 where zone !~* '^(etc/)?(utc|uct|gmt|universal|zulu|greenwich)([+-]?0)?$'

-- name: rds_iam_inherited
-- Login roles that are in rds_iam only through another login role, such as the relay's. `pg_has_role` would be true for every superuser.
with recursive members (member, granted, through_login) as (
  select m.member, m.roleid, false from pg_auth_members m join pg_roles r on r.oid = m.roleid where r.rolname = 'rds_iam'
   union
  select m.member, m.roleid, parent.through_login or r.rolcanlogin
    from members parent
    join pg_auth_members m on m.roleid = parent.member
    join pg_roles r on r.oid = m.roleid
)
select format('role %I is a member of rds_iam through %I', r.rolname, granted.rolname),
       format('revoke %I from %I;', granted.rolname, r.rolname)
  from members m
  join pg_roles r on r.oid = m.member
  join pg_roles granted on granted.oid = m.granted
 where r.rolcanlogin and not exists (select from members membership where membership.member = m.member and not membership.through_login)
 order by 1
