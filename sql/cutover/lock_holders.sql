select string_agg(format('process %%s (%%s)', l.pid, a.application_name), ', ')
  from pg_locks l
  join pg_stat_activity a on a.pid = l.pid and a.datname = current_database()
 where l.locktype = 'advisory' and l.granted and l.objsubid = 2 and l.objid = 0
   and l.classid::bigint = hashtext('relay cutover of ' || %(adoption)s)::bigint & 4294967295
