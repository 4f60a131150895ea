-- Time zones that sessions begin with and that are not UTC: of this session, and of each role that sets its own.
with zones as (
  select 'this session' as whose, current_setting('TimeZone') as zone, format('database %I', current_database()) as target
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
select format('%s has the time zone %s', whose, zone), format('alter %s set timezone = ''UTC'';', target)
  from zones
 where zone !~* '^(etc/)?(utc|uct|gmt|universal|zulu|greenwich)([+-]?0)?$'
