-- The ledger and the shadow copies of a cut-over.

-- Partitions are created three days ahead and then attached, which blocks no writer. Dropping a partition does block writers, so the lock
-- timeout is short.
create or replace function relay.keep_ledger() returns void
language plpgsql security definer
set search_path = pg_catalog, pg_temp set lock_timeout = '200ms' set timezone = 'UTC' set datestyle = 'ISO'
as $$
declare
  v_first date;
  v_day date;
  v_name text;
begin
  -- A transaction that starts a cut-over holds this lock. Waiting for it ensures that the query below sees the new cut-over.
  lock table only relay.ledger in share update exclusive mode;
  if relay.is_replicating() then
    return;
  end if;
  select min(c.started_at)::date into v_first from relay.cutovers c where c.finished_at is null;
  if v_first is not null then
    -- The default partition is used when replication or an event trigger has prevented the creation of a daily partition.
    if to_regclass('relay.ledger_default') is null then
      create table relay.ledger_default (like relay.ledger, primary key (adoption, at, id));
      alter table relay.ledger attach partition relay.ledger_default default;
    end if;
    for v_day in select current_date + n from generate_series(0, 3) n loop
      v_name := 'ledger_' || to_char(v_day, 'YYYYMMDD');
      continue when to_regclass('relay.' || v_name) is not null;
      -- Attaching a partition scans the default partition under a lock. So once the default partition has rows, attach no more.
      exit when exists (select from relay.ledger_default);
      execute format('create table relay.%I (like relay.ledger, primary key (adoption, at, id))', v_name);
      execute format('alter table relay.ledger attach partition relay.%I for values from (%L) to (%L)',
                     v_name, v_day, v_day + 1);
    end loop;
  end if;
  for v_name in
    select c.relname from pg_inherits i join pg_class c on c.oid = i.inhrelid
     where i.inhparent = 'relay.ledger'::regclass and c.relnamespace = 'relay'::regnamespace
       and (v_first is null or c.relname < 'ledger_' || to_char(v_first, 'YYYYMMDD'))
  loop
    begin
      execute format('drop table relay.%I', v_name);
    exception
      when lock_not_available or dependent_objects_still_exist then
        return;
    end;
  end loop;
  -- Migration 44 drops this primary key and explains why, but has to leave it in place if a cut-over is running.
  if v_first is null and to_regclass('relay.ledger_pkey') is not null then
    alter table relay.ledger drop constraint ledger_pkey;
  end if;
end
$$;
comment on function relay.keep_ledger is 'Make the partitions of relay.ledger that running cut-overs need, and drop the others.';

-- This trigger runs as the producer. It avoids casts, because the owner of a column's type could define a cast that runs arbitrary code. If
-- the producer lacks the privileges, the shadow copy is skipped, so that the producer's transaction still succeeds.
create or replace function relay.shadow_job() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp set datestyle = 'ISO' set intervalstyle = 'postgres'
as $$
declare
  v_source constant oid := coalesce(pg_partition_root(tg_relid)::oid, tg_relid);
begin
  if has_schema_privilege('relay', 'usage') and has_any_column_privilege(v_source, 'insert') then
    if has_column_privilege('relay.shadow_jobs', 'job', 'insert') then
      insert into relay.shadow_jobs (adoption, source, job) values (tg_argv[0], v_source, concat(new));
    end if;
  end if;
  return null;
end
$$;
comment on function relay.shadow_job is 'Trigger of "relay cutover shadow"; its argument is the adoption.';

-- A role that may save shadow copies could forge a job with arbitrary values. So a copy is accepted only if the role could insert any row
-- into the native table. Other copies are dropped silently, because an error would fail the producer's insert.
create or replace function relay.check_shadow_job() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  -- The table's check refuses a role that may not insert at all.
  if not has_any_column_privilege(new.source::oid, 'insert') then
    return new;
  elsif not has_table_privilege(new.source::oid, 'insert') then
    return null;
  elsif not row_security_active(new.source::oid) then
    return new;
  end if;
  if (select bool_or(p.polpermissive and c.is_true) and bool_and(p.polpermissive or c.is_true)
        from pg_policy p
       cross join lateral (select pg_get_expr(coalesce(p.polwithcheck, p.polqual), p.polrelid) = 'true') c (is_true)
       where p.polrelid = new.source::oid and p.polcmd in ('*', 'a')
         and exists (select from unnest(p.polroles) as given (id)
                      where case when given.id = 0 then true else pg_has_role(given.id, 'usage') end)) then
    return new;
  end if;
  return null;
end
$$;
comment on function relay.check_shadow_job is 'Drops a copy from a role that row security or column grants limit on the native table.';
