-- Functions with which an application queries a job's state, and cancels or reschedules jobs by kind and dedupe_key.
--
-- `enqueue` gives a job a random UUID whose third group is 40b5. Only such ids are indexed, so other messages avoid the index's cost.

create or replace function relay.is_job_id(message_id uuid) returns boolean
language sql immutable parallel safe
return substring(uuid_send(message_id) from 7 for 2) = '\x40b5';
comment on function relay.is_job_id is 'Whether an id is one of those in the indexes outbox_job_ids and dead_job_ids.';

create or replace function relay.job_ids(message_ids uuid[]) returns uuid[]
language sql immutable parallel safe
return array(select id from unnest(message_ids) id where relay.is_job_id(id));
comment on function relay.job_ids is 'The job ids among a batch''s message ids. The history indexes only these.';

-- All tables are read in one snapshot, so a message that moves between them is seen exactly once. Ids that are not job ids have no index.
-- The search for them reads a limited number of rows, because an application may pass on untrusted ids from its clients.
create or replace function relay.job_state(message_id uuid)
returns table (sink text, state text, attempts integer, run_at timestamptz)
language plpgsql stable security definer
set search_path = pg_catalog, pg_temp set enable_seqscan = off set enable_bitmapscan = on set jit = off
set plan_cache_mode = force_custom_plan
as $$
#variable_conflict use_column
declare
  -- Skip the daily tables from before schema 42, which have neither job ids nor their index. Include the day of that upgrade, which can
  -- have job ids but lacks the index.
  v_since constant timestamptz := (
    select least(min(to_date(substring(c.relname from '^history_([0-9]{8})_'), 'YYYYMMDD')), (now() at time zone 'UTC')::date + 1) - 1
      from pg_inherits i join pg_class c on c.oid = i.inhrelid
     where i.inhparent = 'relay.history_batches'::regclass
       and to_regclass(format('relay.%I', overlay(c.relname::text placing 'job_ids' from 1))) is not null
  )::timestamp at time zone 'UTC';
begin
  return query
  with live as (
    select o.sink, o.id, o.run_at, o.attempts, o.expires_at from relay.outbox o
     where relay.is_job_id($1) and o.message_id = $1 and relay.is_job_id(o.message_id)
     union all
    select o.sink, o.id, o.run_at, o.attempts, o.expires_at
      from (select sink, id, run_at, attempts, expires_at, message_id from relay.outbox limit 10000) o
     where not relay.is_job_id($1) and o.message_id = $1
  ), dead as (
    select d.sink, d.id, d.attempts, d.expired from relay.dead d
     where relay.is_job_id($1) and d.message_id = $1 and relay.is_job_id(d.message_id)
     union all
    select d.sink, d.id, d.attempts, d.expired from (select sink, id, attempts, expired, message_id from relay.dead limit 10000) d
     where not relay.is_job_id($1) and d.message_id = $1
  ), delivered as (
    select b.sink, b.ids[array_position(b.message_ids, $1)] as id, b.failures, b.destinations is not null as has_receipts
      from relay.history_batches b
     where relay.is_job_id($1) and b.delivered_at >= v_since and $1 = any(b.message_ids)
       and relay.job_ids(b.message_ids) @> array[$1]
     union all
    select b.sink, b.ids[array_position(b.message_ids, $1)], b.failures, b.destinations is not null
      from only relay.history_batches b
     where relay.is_job_id($1) and b.delivered_at < v_since and $1 = any(b.message_ids)
       and relay.job_ids(b.message_ids) @> array[$1]
     union all
    select b.sink, b.ids[array_position(b.message_ids, $1)], b.failures, b.destinations is not null
      from (select sink, ids, message_ids, failures, destinations from relay.history_batches order by batch desc limit 1000) b
     where not relay.is_job_id($1) and $1 = any(b.message_ids)
  ), served as (
    select s.name as sink, bool_or(starts_with(s.said ->> 'destination', 'local ')) as is_local
      from relay.relays r cross join jsonb_each(r.sinks) s (name, said)
     group by 1
  ), running as (
    select r.sink, r.id, r.attempt, r.cancelled_at from relay.running_jobs r where r.message_id = $1 and r.valid_until > now()
  )
  select distinct on (f.sink) f.sink, f.state, f.attempts, f.run_at
    from (select 1, o.id, o.sink,
                 case when exists (select from running r where r.id = o.id and r.cancelled_at is not null) then 'cancelled'
                      when o.run_at is null and exists (select from relay.claims c
                                                         where c.sink = o.sink and o.id = any(c.ids) and c.locked_until > now())
                      then case when s.is_local is false then 'waiting' else 'running' end
                      when o.expires_at <= now() then 'expired'
                      when o.attempts > 0 then 'retrying'
                      when o.run_at > now() and o.run_at < 'infinity' then 'scheduled'
                      else 'waiting' end,
                 o.attempts, nullif(o.run_at, 'infinity')
            from live o left join served s using (sink)
           union all
          select 2, 0, r.sink, case when r.cancelled_at is null then 'running' else 'cancelled' end, r.attempt - 1, null
            from running r where r.id is null
           union all
          select 3, d.id, d.sink, case when d.expired then 'expired' else 'dead' end, d.attempts, null from dead d
           union all
          -- If no relay reports the sink's type, infer it from the broker's receipts: a local sink has none.
          select 3, b.id, b.sink, case when coalesce(s.is_local, not b.has_receipts) then 'done' else 'sent' end,
                 coalesce((b.failures -> b.id::text ->> 0)::integer, 0), null
            from delivered b left join served s using (sink)) f (place, id, sink, state, attempts, run_at)
   order by f.sink, f.place, f.id desc;
end
$$;
comment on function relay.job_state is 'The state of a job in each sink that knows it, and its failed attempts. Shows no payload.';

-- See relay.lock_unsent for when it is too late to change a message.
create or replace function relay.lock_kind(kind text, dedupe_key text, sink text) returns tid[]
language plpgsql set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_copy record;
  v_ctids tid[] := '{}';
begin
  if current_setting('transaction_isolation') not like 'read %' then
    return relay.lock_unsent($2, $3);  -- This call raises the error about the isolation level.
  end if;
  for v_copy in
    select live.*
      from unnest(case when $3 is not null then array[$3]
                       when exists (select from relay.sinks) then array(select s.name from relay.sinks s order by 1) || 'unrouted'::text
                       else array(select distinct o.sink from relay.outbox o where o.dedupe_key = $2 order by 1) end) named (sink)
     cross join lateral (select o.id, o.sink from relay.outbox o where o.sink = named.sink and o.dedupe_key = $2 and o.kind = $1) live
  loop
    -- Lock each row in a separate statement, because the loop's query prefetches rows and would lock them too early.
    v_ctids := v_ctids || array(select o.ctid from relay.outbox o
                                 where o.sink = v_copy.sink and o.dedupe_key = $2 and o.id = v_copy.id and o.kind = $1 for update);
    if cardinality(relay.unclaimed(v_ctids, true)) < cardinality(v_ctids)
       or exists (select from relay.outbox o where o.ctid = any(v_ctids) and o.prior_tokens is not null) then
      raise no_data_found;
    end if;
  end loop;
  if $3 is null
     and exists (select from relay.outbox o where o.ctid = any(v_ctids) group by o.message_id having count(*) < max(o.copies)) then
    raise no_data_found;
  end if;
  return v_ctids;
exception
  -- The exception releases the locks that this block took, so that no settle has to wait for the caller's transaction.
  when no_data_found then
    return '{}';
end
$$;
comment on function relay.lock_kind is
  'Lock the messages with a kind and dedupe_key against claims. Returns an empty array and keeps no lock if it is too late.';

create or replace function relay.cancel_kind(kind text, dedupe_key text, sink text default null) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_ctids constant tid[] := relay.lock_kind($1, $2, $3);
begin
  perform relay.withdraw(v_ctids);
  delete from relay.outbox where ctid = any(v_ctids);
  return found;
end
$$;
comment on function relay.cancel_kind is 'As relay.cancel, but only for the messages of one kind.';

create or replace function relay.reschedule_kind(kind text, dedupe_key text, run_at timestamptz, sink text default null)
returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_ctids tid[];
begin
  if $3 = 'infinity' then
    raise exception using errcode = 'check_violation', message = 'run_at: expected a point in time or null, got infinity';
  end if;
  v_ctids := relay.lock_kind($1, $2, $4);
  v_ctids := array(select o.ctid from relay.outbox o where o.ctid = any(v_ctids) and not relay.is_too_late(null, o.expires_at));
  perform relay.set_run_at(v_ctids, $3);
  return v_ctids <> '{}';
end
$$;
comment on function relay.reschedule_kind is 'As relay.reschedule, but only for the messages of one kind.';
