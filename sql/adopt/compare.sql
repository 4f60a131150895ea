-- `relay compare`: the newest rows of a table, as the messages that they would become. Its transaction is rolled back.

-- name: isolate
-- A strict sink locks the keys of the rows. In a deadlock with a writer, this transaction must give up first.
set transaction isolation level repeatable read; set local lock_timeout = '200ms'

-- name: find_table
-- The last column is true if a domain, or a type inside an array or a row, could bring code of its owner.
select n.nspname::text, c.relname::text,
       exists (select from pg_attribute a join pg_type t on t.oid = a.atttypid
                where a.attrelid = c.oid and t.typnamespace <> 'pg_catalog'::regnamespace
                  and (t.typtype not in ('b', 'e') or t.typcategory = 'A'))
  from pg_class c join pg_namespace n on n.oid = c.relnamespace
 where c.relkind in ('r', 'p') and c.relpersistence <> 't' and n.nspname not in ('relay', 'pg_catalog', 'information_schema')
   and %(name)s::text in (c.relname::text, n.nspname || '.' || c.relname)
 order by 2

-- name: newest_first
-- The table need not have a time, or ids that grow. The age of a frozen row can be negative.
age(t.xmin) < 0, age(t.xmin), t.ctid desc

-- name: arguments
-- The arguments of the table's trigger relay.accept_debezium, each of which ends in a zero byte.
select g.tgargs from pg_trigger g
 where g.tgrelid = format('%%I.%%I', %(schema)s::text, %(table)s::text)::regclass
   and g.tgfoid = 'relay.accept_debezium()'::regprocedure

-- name: scratch_table
-- The real trigger converts the rows, so the result cannot differ from what it will do.
create temporary table relay_compare (like {table});
create trigger relay before insert on pg_temp.relay_compare for each row execute function relay.accept_debezium({arguments})

-- name: last_id
select coalesce(pg_sequence_last_value('relay.outbox_id_seq'), 0)

-- name: convert
insert into pg_temp.relay_compare select t.* from {table} t order by {newest_first} limit %(rows)s

-- name: converted
-- Only this transaction's messages, as its snapshot is older than `after`.
select o.sink, o.kind, o.key, o.payload::text, o.body, coalesce(o.headers, '{}')::text, o.message_id, 0::bigint
  from relay.outbox o
 where o.id > %(after)s
 order by o.id

-- name: pending
-- The newest messages that wait in the outbox.
select o.sink, o.kind, o.key, o.payload::text, o.body, coalesce(o.headers, '{}')::text, o.message_id,
       (extract(epoch from o.created_at) * 1000000)::bigint
  from relay.outbox o
 where o.sink = %(sink)s
 order by o.id desc
 limit %(rows)s
