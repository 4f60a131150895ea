-- Finding, cancelling and rescheduling pending messages. A change applies to all copies of a message, or to none.

create or replace function relay.withdraw(places tid[]) returns void
language plpgsql set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
begin
  insert into relay.withdrawn (sink, key_hash, id)
  select o.sink, relay.hash_of(o.key, null), o.id
    from relay.outbox o
   where o.ctid = any(places) and coalesce(o.run_at, 'infinity') = 'infinity'
     and (select true from relay.stuck_keys k where k.sink = o.sink and k.key_hash = relay.hash_of(o.key, null) limit 1);
end
$$;
comment on function relay.withdraw is 'Call it before these rows are deleted or rescheduled: their keys must not wait for them.';

-- A claim of rows skips locked rows. A claim of shards locks no row, but skips a shard whose advisory lock is taken. With both
-- locks held, a new snapshot shows every claim that was quicker.
create or replace function relay.unclaimed(places tid[], wait boolean) returns tid[]
language plpgsql volatile set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_sink text;
  v_shard integer;
  v_claimed bigint[];
begin
  for v_sink, v_shard in
    select distinct o.sink, o.shard from relay.outbox o
     where o.ctid = any(places)
       and case when o.run_at is null then (select s.shards > 0 from relay.sinks s where s.name = o.sink) end
  loop
    if wait then
      perform pg_advisory_xact_lock_shared(hashtext('relay shard of ' || v_sink), v_shard);
    elsif not pg_try_advisory_xact_lock_shared(hashtext('relay shard of ' || v_sink), v_shard) then
      places := array(select o.ctid from relay.outbox o
                       where o.ctid = any(places) and (o.run_at is not null or o.sink <> v_sink or o.shard <> v_shard));
    end if;
  end loop;
  v_claimed := array(select unnest(relay.newly_claimed(s.sink, '{}'))
                       from (select distinct o.sink from relay.outbox o where o.ctid = any(places)) s);
  return array(select o.ctid from relay.outbox o where o.ctid = any(places) and o.id not in (select unnest(v_claimed)));
end
$$;
comment on function relay.unclaimed is
  'Of rows that the caller has locked: those that no claim has. wait = false leaves out shards that are just being claimed.';

-- The header relay.at is a time that the broker would have waited for. Headers that are too deep to be sent stay as they are:
-- to build them again can exceed the server's stack, and fail all other rows too.
create or replace function relay.set_run_at(places tid[], at timestamptz) returns void
language plpgsql set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
begin
  if at > clock_timestamp() then
    perform relay.withdraw(places);
    update relay.outbox
       set run_at = at, destination = null, hold = null,
           headers = case when headers @? 'strict $.**{200}' then headers else headers - 'relay.at' end
     where ctid = any(places);
  else
    update relay.outbox
       set run_at = case when run_at = 'infinity' then run_at end, due_at = clock_timestamp(),
           headers = case when headers @? 'strict $.**{200}' then headers else headers - 'relay.at' end
     where ctid = any(places) and (run_at < 'infinity' or headers ? 'relay.at');
  end if;
end
$$;
comment on function relay.set_run_at is 'Reschedule unclaimed rows. A time that has come leaves parked messages where they are.';

-- A database for development or tests may have no sinks applied. There the messages themselves name the sinks.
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
comment on function relay.lock_all is 'Lock the live messages with a dedupe_key against claims; null, and no lock, if it is too late.';

create or replace function relay.cancel(dedupe_key text, sink text default null) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_places constant tid[] := relay.lock_all($1, $2);
begin
  perform relay.withdraw(v_places);
  delete from relay.outbox where ctid = any(v_places);
  return v_places is not null;
end
$$;
comment on function relay.cancel is
  'Delete the waiting messages with a dedupe_key, in the caller''s transaction. False: too late, or there are none.';

-- It returns false for an expired message, which would not be sent at any time.
create or replace function relay.reschedule(dedupe_key text, run_at timestamptz, sink text default null) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off
as $$
declare
  v_places tid[];
begin
  if $2 = 'infinity' then
    raise exception using errcode = 'check_violation',
      message = 'run_at: expected a point in time or null, got infinity: such a message would never be sent';
  end if;
  v_places := relay.lock_all($1, $3);
  v_places := array(select o.ctid from relay.outbox o where o.ctid = any(v_places) and not relay.is_too_late(null, o.expires_at));
  perform relay.set_run_at(v_places, $2);
  return v_places <> '{}';
end
$$;
comment on function relay.reschedule is 'As relay.cancel, but gives them another run_at; null = now.';

create or replace function relay.cancel_task(message_id uuid) returns boolean
language plpgsql security definer
set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
#variable_conflict use_column
declare
  -- A chord would wait for ever for a member that no worker has seen.
  v_live cursor for
    select o.ctid as place, o.prior_tokens is not null as in_doubt from relay.outbox o
     where o.message_id = $1 and o.headers ? 'celery' and o.headers @> '{"celery": {"client": 1}}'
       and not o.headers @> '{"celery": {"in_chord": true}}'
       for update;
  v_places tid[] := '{}';
begin
  if current_setting('transaction_isolation') not in ('read committed', 'read uncommitted') then
    return null;
  end if;
  for v_row in v_live loop
    if v_row.in_doubt or relay.unclaimed(array[v_row.place], true) = '{}' then
      raise no_data_found;
    end if;
    v_places := v_places || v_row.place;
  end loop;
  if v_places = '{}' or (select count(*) < max(o.copies) from relay.outbox o where o.ctid = any(v_places)) then
    raise no_data_found;
  end if;
  perform relay.withdraw(v_places);
  delete from relay.outbox where ctid = any(v_places);
  return true;
exception
  -- Leaving the block by an error gives its locks back: a settle must not wait for this transaction.
  when no_data_found then
    return false;
end
$$;
comment on function relay.cancel_task(uuid) is
  'Delete the waiting messages of a Celery task, in the caller''s transaction. False: too late, or there are none. Null: this isolation level cannot see new claims.';

create or replace function relay.lock_job(jid text) returns tid[]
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
comment on function relay.lock_job(text) is 'Lock the copies of a Sidekiq job against claims; none, and no lock, if it is too late.';

create or replace function relay.cancel_job(jid text) returns boolean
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
comment on function relay.cancel_job(text) is 'As relay.cancel, for the Sidekiq job with this jid.';

create or replace function relay.reschedule_job(jid text, run_at timestamptz) returns boolean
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
comment on function relay.reschedule_job(text, timestamptz) is 'As relay.reschedule, for the Sidekiq job with this jid.';

create or replace function relay.find_job(jid text) returns table (kind text, queue text, run_at timestamptz)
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
comment on function relay.find_job(text) is 'The class, queue and due time of the pending Sidekiq job with this jid. Writers do not get its arguments.';

create or replace function relay.has_scheduled_jobs() returns boolean
language sql stable security definer
set search_path = pg_catalog, pg_temp set jit = off
as $$
  select exists (select from relay.outbox where run_at < 'infinity' and headers ? 'sidekiq')
$$;
comment on function relay.has_scheduled_jobs() is 'True if a Sidekiq job waits in the outbox for its run_at.';
