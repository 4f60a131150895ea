-- Content stays out of the planner's statistics, where `relay erase` cannot reach it. Errors and destinations may quote a key or a
-- payload. The statistics of `json` columns hold only sizes. No lock of these statements blocks a writer or a relay.

alter table relay.outbox
  alter key set statistics 0, alter body set statistics 0, alter headers set statistics 0, alter dedupe_key set statistics 0,
  alter last_error set statistics 0, alter past_errors set statistics 0, alter destination set statistics 0;
alter table relay.dead
  alter key set statistics 0, alter body set statistics 0, alter headers set statistics 0, alter dedupe_key set statistics 0,
  alter error set statistics 0, alter past_errors set statistics 0;
-- With the days that exist.
alter table relay.history_batches
  alter keys set statistics 0, alter bodies set statistics 0, alter headers set statistics 0, alter destinations set statistics 0,
  alter failures set statistics 0;
alter table relay.stuck_keys alter key set statistics 0, alter reason set statistics 0, alter destination set statistics 0;
alter table relay.destinations alter destination set statistics 0, alter reason set statistics 0;
alter table relay.shadow_jobs alter job set statistics 0;
alter table relay.holds alter key set statistics 0, alter header_values set statistics 0, alter reason set statistics 0;
alter table relay.replays alter key set statistics 0, alter command set statistics 0;
alter table relay.audit alter filter set statistics 0, alter reason set statistics 0;
alter table relay.actions
  alter filter set statistics 0, alter chosen set statistics 0, alter outcome set statistics 0, alter reason set statistics 0,
  alter error set statistics 0;
alter table relay.figures alter reading set statistics 0;
alter table relay.relays alter circuits set statistics 0, alter adoptions set statistics 0;

create or replace function relay.make_history_table(sink text, day date) returns text
language plpgsql set search_path = pg_catalog, pg_temp set timezone = 'UTC' set datestyle = 'ISO'
as $$
declare
  v_name constant text := relay.history_table(sink, day);
  v_column name;
begin
  -- A name has four digits of the year, and no era.
  if day not between '0001-01-01' and '9999-12-31' then
    raise exception using errcode = 'check_violation',
      message = format('delivered_at: expected a day of the years 1 to 9999, got %s', day);
  end if;
  if to_regclass(format('relay.%I', v_name)) is null then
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
  return v_name;
end
$$;

-- `analyze` skips these columns from now on, and so would keep what it has gathered for ever. Before PostgreSQL 18, only a superuser
-- can delete that. `relay erase` warns while any is left.
do $$
declare
  v_column record;
begin
  for v_column in
    select c.oid, c.relname::text, a.attnum, a.attname::text, s.inherited
      from pg_catalog.pg_stats s
      join pg_catalog.pg_class c on c.relnamespace = 'relay'::regnamespace and c.relname = s.tablename
      join pg_catalog.pg_attribute a on a.attrelid = c.oid and a.attname = s.attname
     where s.schemaname = 'relay' and a.attstattarget = 0
  loop
    if pg_catalog.has_table_privilege('pg_catalog.pg_statistic', 'delete') then
      delete from pg_catalog.pg_statistic where starelid = v_column.oid and staattnum = v_column.attnum;
    elsif pg_catalog.current_setting('server_version_num')::integer >= 180000 then
      perform pg_catalog.pg_clear_attribute_stats('relay', v_column.relname, v_column.attname, v_column.inherited);
    end if;
  end loop;
end
$$;
