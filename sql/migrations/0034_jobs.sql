-- A Sidekiq job is named by its jid, the first 24 hex digits of its message_id. Only messages with the header "sidekiq" are indexed.

create function relay.lock_job(jid text) returns tid[]
language plpgsql
set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_live cursor for
    select o.ctid as place, o.prior_tokens is not null as in_doubt from relay.outbox o
     where o.headers ? 'sidekiq' and o.message_id between (jid || '00000000')::uuid and (jid || 'ffffffff')::uuid
       for update;
  v_places tid[] := '{}';
begin
  if current_setting('transaction_isolation') not in ('read committed', 'read uncommitted') then
    raise exception using errcode = 'active_sql_transaction',
      message = format('a job can be changed only at isolation level read committed, not %s, which cannot see new claims',
                       current_setting('transaction_isolation'));
  end if;
  for v_row in v_live loop
    if v_row.in_doubt or relay.unclaimed(array[v_row.place], true) = '{}' then
      raise no_data_found;
    end if;
    v_places := v_places || v_row.place;
  end loop;
  if exists (select from relay.outbox o where o.ctid = any(v_places) group by o.message_id having count(*) < max(o.copies)) then
    raise no_data_found;
  end if;
  return v_places;
exception
  -- As in relay.lock_all, the error releases the locks.
  when no_data_found then
    return '{}';
end
$$;
revoke all on function relay.lock_job(text) from public;
comment on function relay.lock_job(text) is 'Lock the copies of a Sidekiq job against claims; none, and no lock, if it is too late.';

create function relay.cancel_job(jid text) returns boolean
language plpgsql security definer
set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_places constant tid[] := relay.lock_job(jid);
begin
  perform relay.withdraw(v_places);
  delete from relay.outbox where ctid = any(v_places);
  return found;
end
$$;
revoke all on function relay.cancel_job(text) from public;
comment on function relay.cancel_job(text) is 'As relay.cancel, for the Sidekiq job with this jid.';

create function relay.reschedule_job(jid text, run_at timestamptz) returns boolean
language plpgsql security definer
set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_places tid[];
begin
  if $2 = 'infinity' then
    raise exception using errcode = 'check_violation', message = 'run_at: expected a point in time or null, got infinity';
  end if;
  v_places := relay.lock_job($1);
  v_places := array(select o.ctid from relay.outbox o where o.ctid = any(v_places) and not relay.is_too_late(null, o.expires_at));
  perform relay.set_run_at(v_places, $2);
  return v_places <> '{}';
end
$$;
revoke all on function relay.reschedule_job(text, timestamptz) from public;
comment on function relay.reschedule_job(text, timestamptz) is 'As relay.reschedule, for the Sidekiq job with this jid.';

create function relay.find_job(jid text) returns table (kind text, queue text, run_at timestamptz)
language sql stable security definer
set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
  select o.kind, o.headers #>> '{sidekiq,queue}',
         case when o.run_at < 'infinity' then o.run_at
              when jsonb_typeof(o.headers -> 'relay.at') = 'number' then to_timestamp((o.headers -> 'relay.at')::float8) end
    from relay.outbox o
   where o.headers ? 'sidekiq' and o.message_id between ($1 || '00000000')::uuid and ($1 || 'ffffffff')::uuid
   limit 1
$$;
revoke all on function relay.find_job(text) from public;
comment on function relay.find_job(text) is 'The class, queue and due time of the pending Sidekiq job with this jid. Writers do not get its arguments.';

create function relay.has_scheduled_jobs() returns boolean
language sql stable security definer
set search_path = pg_catalog, pg_temp set jit = off
as $$
  select exists (select from relay.outbox where run_at < 'infinity' and headers ? 'sidekiq')
$$;
revoke all on function relay.has_scheduled_jobs() from public;
comment on function relay.has_scheduled_jobs() is 'True if a Sidekiq job waits in the outbox for its run_at.';

create function relay.is_unattended() returns boolean
language sql security definer
set search_path = pg_catalog, pg_temp set jit = off
as $$
  select case when exists (select from relay.live_relays) then false
              else exists (select from relay.outbox where run_at is null) or exists (select from relay.outbox where run_at <= now()) end
$$;
revoke all on function relay.is_unattended() from public;
comment on function relay.is_unattended() is 'True if a message is due and no relay runs.';

-- A database for development or tests may have no sinks applied. There the messages themselves name them.
create or replace function relay.lock_all(dedupe_key text, sink text) returns tid[]
language plpgsql
set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
#variable_conflict use_column
declare
  v_live cursor for
    select live.place
      from unnest(case when $2 is not null then array[$2]
                       when exists (select from relay.sinks)
                       then array(select name from relay.sinks order by name) || 'unrouted'::text
                       else array(select distinct o.sink from relay.outbox o where o.dedupe_key = $1 order by 1) end) as named (sink)
     cross join lateral (
           select o.ctid as place from relay.outbox o where o.sink = named.sink and o.dedupe_key = $1 for update) live;
  v_places tid[] := '{}';
begin
  if current_setting('transaction_isolation') not in ('read committed', 'read uncommitted') then
    raise exception using errcode = 'active_sql_transaction',
      message = format('expected isolation level read committed, got %s: this transaction cannot see new claims',
                       current_setting('transaction_isolation')),
      hint = 'Cancel or reschedule in a transaction of its own.';
  end if;
  -- Row by row: the next lock can take long, and a settle would wait as long for a claimed row that is locked already.
  for v_row in v_live loop
    if relay.unclaimed(array[v_row.place], true) = '{}' then
      raise no_data_found;
    end if;
    v_places := v_places || v_row.place;
  end loop;
  if v_places = '{}'
     -- The broker may have it; or another sink has had its copy.
     or exists (select from relay.outbox o where o.ctid = any(v_places) group by o.message_id
                having bool_or(o.prior_tokens is not null) or $2 is null and count(*) < max(o.copies)) then
    raise no_data_found;
  end if;
  return v_places;
exception
  -- Leaving the block by an error gives its locks back: a settle must not wait for this transaction.
  when no_data_found then
    return null;
end
$$;

create index concurrently if not exists outbox_jobs on relay.outbox (message_id) where headers operator(pg_catalog.?) 'sidekiq';
