-- Finding, cancelling and rescheduling pending messages. A change applies to all copies of a message, or to none.
-- The argument `places` is an array of ctids.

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
comment on function relay.withdraw is
  'Record that these rows are about to be deleted or rescheduled, so that their stuck keys stop waiting for them.';

-- The caller's row locks keep out the claims of unordered sinks, which skip locked rows. The claims of ordered sinks lock shards instead,
-- so this function takes the shards' advisory locks too. With both locks held, a new snapshot shows every earlier claim.
-- Those claims do skip a locked message without a key. For such messages, it is enough to let a claim in progress finish. The shard's lock
-- is then released, so that its other messages do not wait for the caller's commit.
create or replace function relay.unclaimed(places tid[], wait boolean) returns tid[]
language plpgsql volatile set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_sink text;
  v_shard integer;
  v_has_keys boolean;
  v_claimed bigint[];
begin
  for v_sink, v_shard, v_has_keys in
    select o.sink, o.shard, bool_or(o.key is not null) from relay.outbox o
     where o.ctid = any(places)
       and case when o.run_at is null then (select s.shards > 0 from relay.sinks s where s.name = o.sink) end
     group by o.sink, o.shard
  loop
    begin
      if wait then
        perform pg_advisory_xact_lock_shared(hashtext('relay shard of ' || v_sink), v_shard);
      elsif not pg_try_advisory_xact_lock_shared(hashtext('relay shard of ' || v_sink), v_shard) then
        places := array(select o.ctid from relay.outbox o
                         where o.ctid = any(places) and (o.run_at is not null or o.sink <> v_sink or o.shard <> v_shard));
      end if;
      if not v_has_keys then
        raise no_data_found;
      end if;
    exception
      when no_data_found then
        null;  -- Only a rollback releases the lock. This block writes nothing, so it uses no transaction id.
    end;
  end loop;
  v_claimed := array(select unnest(relay.newly_claimed(s.sink, '{}'))
                       from (select distinct o.sink from relay.outbox o where o.ctid = any(places)) s);
  return array(select o.ctid from relay.outbox o where o.ctid = any(places) and o.id not in (select unnest(v_claimed)));
end
$$;
comment on function relay.unclaimed is
  'Return the unclaimed rows among those that the caller has locked. If wait is false, omit shards that are being claimed.';

-- Rescheduling removes the header relay.at, which would make the broker wait until the old time. Headers that are nested too deeply to be
-- sent are left unchanged, because rebuilding them could overflow the server's stack and fail the whole statement.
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
comment on function relay.set_run_at is 'Reschedule unclaimed rows. If the new time is not in the future, parked messages stay parked.';

-- It is too late to change a message if any of its copies is claimed, may have reached the broker, or has already left the outbox. The
-- caller identifies the message by a Sidekiq `jid`, a Celery `task_id`, or a `dedupe_key`. If `sink` is given, only that sink's copy
-- counts.
create or replace function relay.lock_unsent(dedupe_key text default null, sink text default null, jid text default null,
                                             task_id uuid default null) returns tid[]
language plpgsql
set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
#variable_conflict use_variable
declare
  v_copies refcursor;
  v_ctid tid;
  v_prior_tokens uuid[];
  v_ctids tid[] := '{}';
begin
  if current_setting('transaction_isolation') not in ('read committed', 'read uncommitted') then
    raise exception using errcode = 'active_sql_transaction',
      message = format('expected isolation level read committed, got %s: this transaction cannot see new claims',
                       current_setting('transaction_isolation')),
      hint = 'Cancel or reschedule in a transaction of its own.';
  end if;
  if jid is not null then
    open v_copies for
      select o.ctid, o.prior_tokens from relay.outbox o
       where o.headers ? 'sidekiq' and o.message_id between (jid || '00000000')::uuid and (jid || 'ffffffff')::uuid
         for update;
  elsif task_id is not null then
    -- Members of a Celery chord are excluded, because the chord would wait forever for a deleted member.
    open v_copies for
      select o.ctid, o.prior_tokens from relay.outbox o
       where o.message_id = task_id and o.headers ? 'celery' and o.headers @> '{"celery": {"client": 1}}'
         and not o.headers @> '{"celery": {"in_chord": true}}'
         for update;
  else
    -- In a development or test database, relay.sinks may be empty. The sink names then come from the messages.
    open v_copies for
      select live.*
        from unnest(case when sink is not null then array[sink]
                         when exists (select from relay.sinks)
                         then array(select name from relay.sinks order by name) || 'unrouted'::text
                         else array(select distinct o.sink from relay.outbox o where o.dedupe_key = dedupe_key order by 1)
                    end) as named (sink)
       cross join lateral (
             select o.ctid, o.prior_tokens from relay.outbox o where o.sink = named.sink and o.dedupe_key = dedupe_key for update) live;
  end if;
  -- Check each row before locking the next. Otherwise, we could hold a claimed row while we wait for a lock, and so block its settle.
  loop
    fetch v_copies into v_ctid, v_prior_tokens;
    exit when not found;
    if v_prior_tokens is not null or relay.unclaimed(array[v_ctid], true) = '{}' then
      raise no_data_found;
    end if;
    v_ctids := v_ctids || v_ctid;
  end loop;
  close v_copies;
  if v_ctids = '{}'
     or sink is null
        and exists (select from relay.outbox o where o.ctid = any(v_ctids) group by o.message_id having count(*) < max(o.copies)) then
    raise no_data_found;
  end if;
  return v_ctids;
exception
  -- The exception releases the locks that this block took, so that no settle has to wait for the caller's transaction.
  when no_data_found then
    return null;
end
$$;
comment on function relay.lock_unsent is
  'Lock the copies of a message against claims, and return their ctids. Null, and no lock, if it is too late or there are none.';

create or replace function relay.lock_all(dedupe_key text, sink text) returns tid[]
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  return relay.lock_unsent(dedupe_key, sink);
end
$$;
comment on function relay.lock_all is
  'Lock the pending messages with a dedupe_key against claims. Returns null and keeps no lock if it is too late.';

create or replace function relay.cancel(dedupe_key text, sink text default null) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_ctids constant tid[] := relay.lock_all($1, $2);
begin
  perform relay.withdraw(v_ctids);
  delete from relay.outbox where ctid = any(v_ctids);
  return v_ctids is not null;
end
$$;
comment on function relay.cancel is
  'Delete the waiting messages with a dedupe_key, in the caller''s transaction. False: too late, or there are none.';

-- Returns false for an expired message, because a new run_at would not get it sent.
create or replace function relay.reschedule(dedupe_key text, run_at timestamptz, sink text default null) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off
as $$
declare
  v_ctids tid[];
begin
  if $2 = 'infinity' then
    raise exception using errcode = 'check_violation',
      message = 'run_at: expected a point in time or null, got infinity: such a message would never be sent';
  end if;
  v_ctids := relay.lock_all($1, $3);
  v_ctids := array(select o.ctid from relay.outbox o where o.ctid = any(v_ctids) and not relay.is_too_late(null, o.expires_at));
  perform relay.set_run_at(v_ctids, $2);
  return v_ctids <> '{}';
end
$$;
comment on function relay.reschedule is
  'Set run_at (null means now) of the pending messages with a dedupe_key. Returns false if it is too late or none exists.';

create or replace function relay.cancel_task(message_id uuid) returns boolean
language plpgsql security definer
set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_ctids tid[];
begin
  -- Check the level here, because catching the error from relay.lock_unsent would cost a second subtransaction per task.
  if current_setting('transaction_isolation') not in ('read committed', 'read uncommitted') then
    return null;
  end if;
  v_ctids := relay.lock_unsent(task_id => message_id);
  if v_ctids is null then
    return false;
  end if;
  perform relay.withdraw(v_ctids);
  delete from relay.outbox where ctid = any(v_ctids);
  return true;
end
$$;
comment on function relay.cancel_task(uuid) is
  'Delete the waiting messages of a Celery task, in the caller''s transaction. False: too late, or there are none. Null: this isolation level cannot see new claims.';

create or replace function relay.lock_job(jid text) returns tid[]
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  return coalesce(relay.lock_unsent(jid => jid), '{}');
end
$$;
comment on function relay.lock_job(text) is
  'Lock the copies of a Sidekiq job against claims. Returns an empty array and keeps no lock if it is too late.';

create or replace function relay.cancel_job(jid text) returns boolean
language plpgsql security definer
set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_ctids constant tid[] := relay.lock_job(jid);
begin
  perform relay.withdraw(v_ctids);
  delete from relay.outbox where ctid = any(v_ctids);
  return found;
end
$$;
comment on function relay.cancel_job(text) is 'As relay.cancel, for the Sidekiq job with this jid.';

create or replace function relay.reschedule_job(jid text, run_at timestamptz) returns boolean
language plpgsql security definer
set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_ctids tid[];
begin
  if $2 = 'infinity' then
    raise exception using errcode = 'check_violation', message = 'run_at: expected a point in time or null, got infinity';
  end if;
  v_ctids := relay.lock_job($1);
  v_ctids := array(select o.ctid from relay.outbox o where o.ctid = any(v_ctids) and not relay.is_too_late(null, o.expires_at));
  perform relay.set_run_at(v_ctids, $2);
  return v_ctids <> '{}';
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
