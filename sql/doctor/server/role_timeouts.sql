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
  -- The most specific setting counts. The server's value is known unless the connected role has its own.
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
