-- The switch from a poller to the capture trigger. `relay adopt plan` runs only `metadata`, and prints the rest.

-- name: metadata
-- Whether the table has the trigger already, whether a subscription fills it, and the keys by which it is partitioned.
select exists (select from pg_trigger g join pg_proc p on p.oid = g.tgfoid
                where g.tgrelid = c.oid and p.pronamespace = to_regnamespace('relay') and p.proname in ('capture', 'accept_debezium')),
       exists (select from pg_subscription_rel s where c.oid in (s.srrelid, pg_partition_root(s.srrelid)::oid)),
       coalesce((select string_agg(pg_get_partkeydef(t.relid), ' ') from pg_partition_tree(pg_partition_root(c.oid)) t), '')
  from pg_class c join pg_namespace n on n.oid = c.relnamespace
 where n.nspname = %(schema)s and c.relname = %(table)s

-- name: switch
begin;
set local lock_timeout = '1s';
create function {function}() returns trigger language plpgsql as {quote}
  begin {finish} return new; end {quote};
create trigger relay_sent {timing} insert on {table} for each row execute function {function}();
create trigger relay after insert on {table} for each row execute function relay.capture({arguments});
commit;

-- name: rollback
-- By itself, DROP TRIGGER locks the partitions before their parent, which can deadlock with a writer.
begin;
set local lock_timeout = '1s';
lock table {table};
drop trigger relay on {table};
drop trigger relay_sent on {table};
drop function {function}();
commit;

-- name: mark
new.{column} := {value};

-- name: now
now()

-- name: now_local
now() at time zone {zone}

-- name: computed
(select {value}
   from (select new.*) t)

-- name: delete
delete from {table} t where ({stored}) = ({new});

-- name: planned_trigger
-- A trigger that does not exist yet, in the form that admin/source_tables/check_triggers reads. It needs no schema relay.
with triggers as (
  select c.oid, 'relay'::name as tgname, c.oid as tgrelid,
         (select string_agg(convert_to(a.text, getdatabaseencoding()) || decode('00', 'hex'), '' order by a.ordinal)
            from unnest({arguments}::text[]) with ordinality a (text, ordinal)) as tgargs,
         array(select a.attname::text from pg_attribute a
                where a.attrelid = c.oid and a.attnum > 0 and not a.attisdropped order by a.attnum) as present
    from pg_class c join pg_namespace n on n.oid = c.relnamespace
   where n.nspname = {schema} and c.relname = {table}
),
