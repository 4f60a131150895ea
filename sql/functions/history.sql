-- The history of delivered messages. Relays create no tables for it, because a table that is missing from a dump makes `pg_restore --clean`
-- fail. The owner may create a table for each sink and day, so that old history is dropped instead of deleted.

-- Daily tables use inheritance, because a child table can be created and dropped without blocking settles. A declarative partition would
-- have to be detached concurrently. Only its owner can do that, outside any function, and relays own no tables.
create or replace function relay.history_table(sink text, day date) returns text
language sql stable set search_path = pg_catalog, pg_temp
return concat_ws('_', 'history', to_char(day, 'YYYYMMDD'), left(sink, 36), left(encode(sha256(convert_to(sink, 'UTF8')), 'hex'), 8));
comment on function relay.history_table is 'Name of the table with one day of a sink''s history.';

create or replace function relay.make_history_table(sink text, day date) returns text
language plpgsql set search_path = pg_catalog, pg_temp set timezone = 'UTC' set datestyle = 'ISO'
as $$
declare
  v_name constant text := relay.history_table(sink, day);
  v_index constant text := overlay(v_name placing 'job_ids' from 1);
  v_is_new boolean;
  v_column name;
begin
  -- A name has four digits of the year, and no era.
  if day not between '0001-01-01' and '9999-12-31' then
    raise exception using errcode = 'check_violation',
      message = format('delivered_at: expected a day of the years 1 to 9999, got %s', day);
  end if;
  v_is_new := to_regclass(format('relay.%I', v_name)) is null;
  if v_is_new then
    lock table only relay.history_batches in share update exclusive mode;
    execute format('create table if not exists relay.%I (primary key (batch),'
                   ' check (sink = %L and delivered_at >= %L and delivered_at < %L)) inherits (relay.history_batches)',
                   v_name, sink, day, day + 1);
    -- A child does not inherit which columns have no statistics.
    for v_column in
      select a.attname from pg_attribute a
       where a.attrelid = 'relay.history_batches'::regclass and a.attnum > 0 and not a.attisdropped and a.attstattarget = 0
    loop
      execute format('alter table relay.%I alter %I set statistics 0', v_name, v_column);
    end loop;
  end if;
  -- Before schema 42, relays made the next days' tables without this index. Those tables are still empty.
  if (v_is_new or day > current_date) and to_regclass(format('relay.%I', v_index)) is null then
    execute format('create index if not exists %I on relay.%I using gin (relay.job_ids(message_ids))'
                   ' with (gin_pending_list_limit = 256)', v_index, v_name);
  end if;
  return v_name;
end
$$;
comment on function relay.make_history_table is 'Create the table for one day of a sink''s history if it is missing, and return its name.';

-- A batch goes to the table of its day, if there is one.
create or replace function relay.store_batch() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $$
declare
  v_day constant date := (new.delivered_at at time zone 'UTC')::date;
  v_name constant text := relay.history_table(new.sink, v_day);
begin
  -- lz4 is not set on the columns, because a dump could then not be restored on a server without lz4.
  begin
    perform set_config('default_toast_compression', 'lz4', true);
  exception
    when invalid_parameter_value then
      null;  -- pglz is slower.
  end;
  if v_day not between '0001-01-01' and '9999-12-31' then
    raise exception using errcode = 'check_violation',
      message = format('delivered_at: expected a day of the years 1 to 9999, got %s', v_day);
  end if;
  if to_regclass(format('relay.%I', v_name)) is null or relay.is_replicating() then
    return new;
  end if;
  -- Pass each column separately, because expanding a row parameter would copy the whole row once per column.
  execute format('insert into relay.%I values ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19)',
                 v_name)
    using new.batch, new.sink, new.claimed_at, new.delivered_at, new.worker, new.bytes, new.ids, new.message_ids, new.kinds,
          new.keys, new.payloads, new.bodies, new.headers, new.max_attempts, new.created_ats, new.transactions,
          new.destinations, new.positions, new.failures;
  return null;
end
$$;

-- With `with_days`, old rows are also deleted from the daily tables. This is needed while those tables cannot be dropped.
create or replace function relay.prune_history(with_days boolean) returns boolean
language plpgsql security definer
set search_path = pg_catalog, pg_temp set lock_timeout = '50ms' set timezone = 'UTC' set jit = off
as $$
declare
  v_table regclass;
  v_sink text;
  v_before timestamptz;
  v_has_more boolean;
begin
  for v_table in
    select 'relay.history_batches'::regclass
     union all
    select i.inhrelid from pg_inherits i join pg_class c on c.oid = i.inhrelid
     where i.inhparent = 'relay.history_batches'::regclass and c.relnamespace = 'relay'::regnamespace and with_days
  loop
    -- The table may have rows of sinks that are gone, so its index is asked for one sink after the other.
    v_sink := '';
    loop
      execute format('select min(b.sink) from only %s b where b.sink > $1', v_table) into v_sink using v_sink;
      exit when v_sink is null;
      continue when exists (select from relay.replays r where r.finished_at is null and r.source = v_sink);
      v_before := coalesce((select now() - s.history from relay.sinks s where s.name = v_sink), 'infinity');
      -- The limit of bytes keeps the statement short. It lets the first batch pass, however large that is.
      execute format('with oldest as materialized ('
                     '  select b.ctid as place, b.bytes from only %1$s b where b.sink = $1 and b.delivered_at <= $2'
                     '   order by b.delivered_at limit 1000 for update skip locked'
                     '), deleted as ('
                     '  delete from only %1$s where ctid = any(array('
                     '    select s.place from (select o.*, sum(o.bytes) over (rows unbounded preceding) as upto from oldest o) s'
                     '     where s.upto - s.bytes < 64 * 1024 * 1024))'
                     '  returning 1'
                     ') select count(*) = 1000 or count(*) > (select count(*) from deleted) from oldest', v_table)
         into v_has_more using v_sink, v_before;
      if v_has_more then
        return true;
      end if;
    end loop;
  end loop;
  return false;
end
$$;
comment on function relay.prune_history is
  'Delete some rows that are too old; with_days: also from the daily tables. True: more may be left.';

create or replace function relay.keep_history() returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp set lock_timeout = '50ms' set timezone = 'UTC'
as $$
declare
  v_old record;
begin
  if not pg_try_advisory_xact_lock(hashtextextended('relay.keep_history', 1)) then
    return false;
  end if;
  if relay.prune_history(relay.is_replicating()) then
    return true;
  elsif relay.is_replicating() then
    return false;
  end if;
  for v_old in
    select c.relname, d.day
      from pg_inherits i
      join pg_class c on c.oid = i.inhrelid
     cross join to_date(substring(c.relname from '^history_([0-9]{8})_'), 'YYYYMMDD') d (day)
     where i.inhparent = 'relay.history_batches'::regclass and c.relnamespace = 'relay'::regnamespace
       and d.day is not null
       and not exists (select from relay.sinks s
                        where relay.history_table(s.name, d.day) = c.relname and d.day + 1 + s.history > now())
     order by d.day
  loop
    begin
      -- The lock comes first: a replay that has read from this table is visible to the next statement.
      execute format('lock table relay.%I in access exclusive mode nowait', v_old.relname);
      if exists (select from relay.replays r
                  where r.finished_at is null and relay.history_table(r.source, v_old.day) = v_old.relname) then
        raise object_in_use;
      end if;
      execute format('drop table relay.%I', v_old.relname);
      return true;
    exception
      when lock_not_available or object_in_use or dependent_objects_still_exist then
        null;
    end;
  end loop;
  return false;
exception
  when lock_not_available then
    return false;
end
$$;
comment on function relay.keep_history is
  'Delete rows that are too old, or drop a daily table that is too old and not in use. True: more may be left to do.';
