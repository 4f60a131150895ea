-- As sql/adopt/way_back/save.sql: an id is unique in its queue only.
select j.id || '/' || j.name as id, {saved} as job
  from {jobs} j
  join unnest(%(ids)s::text[]) as given (id) on j.name = substr(given.id, 38) and j.id = left(given.id, 36)::uuid
 where %(save)s
