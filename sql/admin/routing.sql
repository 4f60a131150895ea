-- `relay sinks` and `relay routes`: what `relay apply` has written.

-- name: sinks
select s.name, s.shards, s.max_attempts, extract(epoch from s.history)::float8, s.paused_reason, s.resharding,
       (select count(*) from relay.live_relays r where r.sinks -> s.name -> 'waits' = 'null')
  from relay.sinks s
 order by s.name

-- name: routes
select r.kind, r.sink, r.lo, r.hi
  from relay.routes r
 where (%(kind)s::text is null or %(kind)s like r.kind_like) and (%(sink)s::text is null or r.sink = %(sink)s)
 order by r.kind, r.lo, r.sink

-- name: may_read_routes
-- Returns a row if this role may read relay.routes. Simply trying to read the table would log a server error for every command.
select true
  from pg_catalog.pg_class c
  join pg_catalog.pg_namespace n on n.oid = c.relnamespace
 where n.nspname = 'relay' and c.relname = 'routes'
   and pg_catalog.has_schema_privilege(n.oid, 'usage') and pg_catalog.has_table_privilege(c.oid, 'select')
