-- `relay compare`: a sample of a table's rows, as the messages that they would become. Its transaction is rolled back.

-- name: isolate
-- A strict sink locks the keys of the rows. In a deadlock with a writer, this transaction must give up first.
set transaction isolation level repeatable read; set local lock_timeout = '200ms'; set local enable_seqscan = on; set local enable_sort = on

-- name: find_table
-- The last column is true if a column has a custom type, such as a domain or an array, that could run its owner's code.
select n.nspname::text, c.relname::text,
       exists (select from pg_attribute a join pg_type t on t.oid = a.atttypid
                where a.attrelid = c.oid and t.typnamespace <> 'pg_catalog'::regnamespace
                  and (t.typtype not in ('b', 'e') or t.typcategory = 'A'))
  from pg_class c join pg_namespace n on n.oid = c.relnamespace
 where c.relkind in ('r', 'p') and c.relpersistence <> 't' and n.nspname not in ('relay', 'pg_catalog', 'information_schema')
   and %(name)s::text in (c.relname::text, n.nspname || '.' || c.relname)
 order by 2

-- name: age
-- Rows are dated by their transaction, because the table may have neither a timestamp nor increasing ids. The age of a frozen row
-- can be negative, so it is read as unsigned.
(age(t.xmin)::bigint & 4294967295)

-- name: pick
-- Picks the sample, newest first. It has three parts:
-- - the newest `rows` rows that match the adoption's `where`, and as many that do not;
-- - up to three rows of each other event type among the newest `searched` rows;
-- - the 100 oldest rows that still wait.
-- The prefix relay_ keeps the helper columns from clashing with names in the user's SQL.
with searched as materialized (
  select s.*, row_number() over (partition by s.is_included order by s.age, s.place desc) as nth
    from (select t.tableoid as relid, t.ctid as place, {adopt/comparison/samples/age} as age, ({included}) is true as is_included,
                 case when {included} then hashtextextended(row({event_type})::text, 0) end as event_type
            from {jobs} t
           where {eligible}
             and {adopt/comparison/samples/age} <= (select max(a.age) from (select {adopt/comparison/samples/age} as age from {jobs} t
                                                                  where {eligible} order by 1 limit %(searched)s) a)
           order by 3, 2 desc
           limit %(searched)s) s
), picked as materialized (
  select p.relid as relay_relid, p.place as relay_place, bool_or(p.is_recent) as relay_is_recent
    from (select relid, place, true as is_recent from searched where nth <= %(rows)s
           union all
          (select relid, place, false
             from (select *, row_number() over same as of_type, min(nth) over same as newest,
                          count(*) over (partition by event_type) as frequency
                     from searched where is_included window same as (partition by event_type order by nth)) s
            where newest > %(rows)s and of_type <= 3
            order by of_type, frequency limit 600)
           union all
          (select t.tableoid, t.ctid, false from {jobs} t
            where {eligible} and ({waiting}) order by {adopt/comparison/samples/age} desc, t.ctid limit 100)) p
   group by 1, 2
)
select t.tableoid, t.ctid::text, {id}, relay_is_recent, ({waiting}) is true, ({included}) is true,
       dense_rank() over (order by {order})
  from {jobs} t join picked on relay_relid = t.tableoid and relay_place = t.ctid
 where t.ctid = any (array(select relay_place from picked))
 order by {adopt/comparison/samples/age}, t.ctid desc

-- name: eligible
-- Rows that have failed or are not yet due are left out, because neither the producer nor the relay would have sent them.
{adopt/libraries/table/is_selected}
and ({failed}) is not true and (({waiting}) and not ({due})) is not true

-- name: oldest_first
{adopt/comparison/samples/age} desc

-- name: picked_rows
{jobs} t
  join unnest(%(relids)s::oid[], %(places)s::text[]::tid[]) with ordinality as picked (relay_relid, relay_place, relay_nth)
    on relay_relid = t.tableoid and relay_place = t.ctid
 where t.ctid = any (%(places)s::text[]::tid[])
 order by relay_nth

-- name: jobs
select {id} as id, {queue} as queue, {kind} as kind, {body} as body, {key} as key, null::timestamptz as run_at,
       {attempts} as attempts, {max_attempts} as max_attempts, {priority} as priority, {headers} as headers
  from {adopt/comparison/samples/picked_rows}

-- name: still_waiting
select {id} from {jobs} t where {among_ids} and ({waiting})

-- name: has_fed_relay
select exists (select from (select name from relay.source_tables union all select name from relay.triggered_tables) s
                where s.name in (format('%%I.%%I', %(schema)s::text, %(table)s::text), %(schema)s || '.' || %(table)s))

-- name: unrouted_kinds
-- The kinds that no route sends to the sink, or whose routes together cover only some of the messages.
select k.kind from unnest(%(kinds)s::text[]) k (kind)
 where not exists (select from relay.routes r where r.sink = %(sink)s and k.kind like r.kind_like)
    or (select count(distinct bucket) from relay.routes r, generate_series(r.lo::integer, r.hi - 1) bucket
         where k.kind like r.kind_like and not r.shadow) < 100

-- name: has_changed_rows
select sum(pg_stat_get_tuples_updated(p.relid) + pg_stat_get_tuples_deleted(p.relid)) > 0
  from to_regclass(format('%%I.%%I', %(schema)s::text, %(table)s::text)) t (oid)
 cross join lateral (select t.oid union select relid from pg_partition_tree(t.oid)) p (relid)

-- name: strict_sinks
select s.name from relay.sinks s where s.strict and s.shards > 0

-- name: arguments
-- The arguments of the table's capture trigger, each of which ends in a zero byte, and the header columns that they do not name yet.
select g.tgargs,
       (select h.columns from jsonb_to_recordset(relay.unnamed_headers()) h (trigger text, relid oid, relation text, columns text[])
         where h.trigger = g.tgname and (h.relid = g.tgrelid or h.relation = format('%%I.%%I', %(schema)s::text, %(table)s::text))
         limit 1)
  from pg_trigger g
 where g.tgrelid = format('%%I.%%I', %(schema)s::text, %(table)s::text)::regclass
   and g.tgfoid in ('relay.accept_debezium()'::regprocedure, to_regprocedure('relay.capture()'))

-- name: scratch_table
-- The real trigger function converts the rows, so the result matches production. The added column becomes a header that links
-- each message to its row.
create temporary table relay_compare (like {table}, relay_nth bigint);
create trigger relay before insert on pg_temp.relay_compare for each row execute function relay.accept_debezium({arguments})

-- name: wrong_columns
-- Checks the trigger's arguments directly, because the trigger cannot report wrong columns if the table is empty.
select w.problem from ({admin/source_tables/wrong_columns}) w where w.relid = 'pg_temp.relay_compare'::regclass

-- name: last_id
select coalesce(pg_sequence_last_value('relay.outbox_id_seq'), 0)

-- name: convert
insert into pg_temp.relay_compare select t.*, relay_nth from {adopt/comparison/samples/picked_rows}

-- name: converted
-- Returns only this transaction's messages, because its snapshot was taken before `after` was read.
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
