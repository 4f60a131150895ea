-- What Channel._get writes when a worker fetches a task; the end of the task changes nothing in the table.
-- After peek.sql, a worker or another relay may have been quicker.
with free as materialized (
  select j.id from {jobs} j
   where j.id operator(pg_catalog.=) any (%(ids)s::text[]::bigint[]) and j.visible and j."timestamp" is null
     for update skip locked
)
update {jobs} j set visible = false, "timestamp" = now() at time zone 'UTC', version = j.version operator(pg_catalog.+) 1
 where j.id operator(pg_catalog.=) any (array(table free))
