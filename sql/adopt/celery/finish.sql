-- What Channel._get writes when a worker fetches a task; the end of the task changes nothing in the table.
update {jobs} j set visible = false, "timestamp" = now() at time zone 'UTC', version = j.version operator(pg_catalog.+) 1
 where j.id operator(pg_catalog.=) any (%(ids)s::text[]::bigint[])
