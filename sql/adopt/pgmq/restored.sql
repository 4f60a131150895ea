-- A message is in the queue or in the archive, and its id is unique in both.
delete from {archive} a where a.msg_id operator(pg_catalog.=) any (%(ids)s::pg_catalog.text[]::pg_catalog.int8[])
