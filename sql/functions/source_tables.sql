-- Tables of the application that feed the relay.

-- Writers call this function inside their transactions, so it must not block or raise an error. It reads the table names from the catalog,
-- so a caller cannot register arbitrary tables.
create or replace function relay.note_source_tables() returns boolean
language plpgsql security definer
set search_path = pg_catalog, pg_temp set jit = off set lock_timeout = '50ms'
as $$
declare
  v_names text[];
  v_relids oid[];
begin
  select array_agg(t.name), array_agg(t.relid) into v_names, v_relids
    from relay.triggered_tables t
   where not exists (select from relay.source_tables s where s.name = t.name and s.adoption = '' and s.relid = t.relid);
  if v_names is not null then
    if not pg_try_advisory_xact_lock(hashtextextended('relay.note_source_tables', 1)) then
      return false;
    end if;
    insert into relay.source_tables (name, relid) select * from unnest(v_names, v_relids)
        on conflict (name, adoption) do update set relid = excluded.relid;
  end if;
  return true;
exception
  when serialization_failure or lock_not_available then
    return false;
end
$$;
comment on function relay.note_source_tables() is
  'Adds the tables of relay.triggered_tables to relay.source_tables. False if another transaction is in the way.';

-- This trigger function runs as the owner, so the inserting roles need no privileges. Other roles can safely attach it to their tables,
-- because it never reads their rows.
create or replace function relay.wake_adoption() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $$
begin
  if tg_level <> 'STATEMENT' then
    raise exception using errcode = 'trigger_protocol_violated',
      message = format('trigger %I on %s: expected "for each statement"', tg_name, tg_relid::regclass);
  end if;
  -- A transaction that has notified cannot be prepared.
  if (case current_setting('relay.notify', true)
        when 'on' then true
        when 'off' then false
        else current_setting('max_prepared_transactions') = '0'
      end) then
    if current_setting('relay.has_notified', true) = 'on' then
      perform pg_notify('relay', 'adopt:' || tg_table_name);  -- A transaction pays only once.
    else
      perform relay.notify('adopt:' || tg_table_name);
    end if;
  end if;
  return null;
end
$$;
comment on function relay.wake_adoption() is 'Trigger for an adopted table: tells the relays of new rows at the commit.';

-- PostgreSQL would quote the value in its log if a cast failed outside an exception block. Only version 16 and later have `is json`.
create or replace function relay.as_json(content bytea) returns json
language plpgsql stable strict set search_path = pg_catalog, pg_temp
as $$
begin
  return convert_from(content, 'UTF8')::json;
exception
  when data_exception or program_limit_exceeded then
    return null;
end
$$;
comment on function relay.as_json is 'The JSON value in these bytes of UTF-8. Null if they are anything else.';
