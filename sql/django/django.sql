-- The Django app: relay/django/. These statements run in the application's session, so operators name pg_catalog.

-- name: flush
-- Empties a test database of messages and of all that refers to them. Sinks and routes stay. On tables as small as these, delete
-- is much quicker than truncate. A test of migrations may have left the database without the schema.
do $flush$
declare
  v_table pg_catalog.regclass;
begin
  for v_table in
    select pg_catalog.to_regclass(pg_catalog.concat('relay.', name))
      from pg_catalog.unnest(array['outbox', 'dead', 'arrived', 'withdrawn', 'claims', 'stuck_keys', 'destinations', 'holds',
                                   'history_batches', 'processed_messages']) as name
  loop
    continue when v_table is null;
    execute pg_catalog.format('delete from %s', v_table);
  end loop;
end
$flush$

-- name: is_denied
-- The tables that the system checks need but this role may not read. This is typical of relay_writer.
select c.relname
  from pg_catalog.pg_class c
  join pg_catalog.pg_namespace n on n.oid operator(pg_catalog.=) c.relnamespace
 where n.nspname operator(pg_catalog.=) 'relay'
   and c.relname operator(pg_catalog.=) any ('{migrations,outbox,routes,sinks,schedules,replays,live_relays}')
   and not (pg_catalog.has_schema_privilege(n.oid, 'usage') and pg_catalog.has_table_privilege(c.oid, 'select'))

-- name: unrouted_kinds
-- Up to ten kinds that have no route, taken from the first unrouted messages and from `tasks`.
(select kind from relay.outbox where sink operator(pg_catalog.=) 'unrouted' and run_at is null limit 1000)
 union
select task.kind
  from pg_catalog.unnest(%(tasks)s::pg_catalog.text[]) as task (kind)
 where not exists (select from relay.routes r where task.kind operator(pg_catalog.~~) r.kind_like)
 order by 1
 limit 10

-- name: unserved_sinks
select s.name
  from relay.sinks s
 where not exists (select from relay.live_relays r
                    where pg_catalog.jsonb_extract_path(r.sinks, s.name, 'waits') operator(pg_catalog.=) 'null')
 order by 1

-- name: has_messages
select 1 from relay.outbox limit 1

-- name: schema_state
-- Whether the schema exists, and whether this role could create it.
select pg_catalog.to_regnamespace('relay') is not null, pg_catalog.has_database_privilege(pg_catalog.current_database(), 'create')
