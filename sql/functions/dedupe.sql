-- Messages with a dedupe_key: duplicates, and `on_duplicate`.
--
-- By default, a message is dropped only for an earlier message of its kind that is sent after the writer's commit. A relay may claim that
-- message while the writer's transaction is open, so there are three steps:
--
-- 1. At the insert, relay.find_duplicate() decides what the writer is told. Unless the outcome is certain, a duplicate is still inserted.
-- 2. At the commit, relay.drop_at_commit() deletes the duplicate if it can keep relays from the earlier message without waiting.
-- 3. At a claim, relay.may_claim() deletes the duplicates that are left, and holds a message back while its duplicate is being sent.
--
-- The last step alone enforces the rule, because it sees all commits and claims, whatever the writer's isolation level was. The others keep
-- duplicates from piling up.
--
-- The unique index outbox_dedupe allows one row without on_duplicate for each sink and dedupe_key. So further rows that follow the default
-- rule have on_duplicate = 'drop'.

create or replace function relay.is_too_late(run_at timestamptz, expires_at timestamptz) returns boolean
language sql
return coalesce(expires_at <= greatest(clock_timestamp(), nullif(run_at, 'infinity')), false);
comment on function relay.is_too_late is 'True if a message has expired, or will expire before it is due.';

create or replace function relay.dedupe_kind(kind text, headers jsonb) returns text
language sql immutable parallel safe
return case when headers ->> 'relay.dedupe' = 'kind' then kind end;
comment on function relay.dedupe_kind is
  'The kind to which a message''s on_duplicate or schedule is limited, or null if it applies across all kinds.';

-- A message is in doubt if the broker may have it, in which case it may never be sent again. A cancelled job's message has expired, but is
-- claimed until the job has stopped.
create or replace function relay.dedupe_state(message relay.outbox) returns text
language sql
return case when message.run_at is null and relay.is_claimed(message.sink, message.id) then 'claimed'
            when relay.is_too_late(message.run_at, message.expires_at) then 'expired'
            when message.prior_tokens is not null then 'in_doubt'
            else 'waiting' end;
comment on function relay.dedupe_state is 'claimed, expired, in_doubt or waiting. Only a waiting message can stand in for a duplicate.';

create or replace function relay.dedupe_position(on_duplicate text, id bigint) returns bigint
language sql immutable parallel safe
return case when on_duplicate is null then 0 else id end;
comment on function relay.dedupe_position is 'The last column of the index outbox_dedupe.';

-- A visible row whose transaction is still in progress must be our own. That includes subtransactions, whose ids follow our id.
create or replace function relay.is_own_row(row_xmin xid) returns boolean
language plpgsql set search_path = pg_catalog, pg_temp
as $$
declare
  v_own constant bigint := pg_current_xact_id()::text::bigint;
  v_distance constant bigint := (row_xmin::text::bigint - v_own) & 4294967295;
begin
  return v_distance < 2147483648 and pg_xact_status((v_own + v_distance)::text::xid8) = 'in progress';
end
$$;
comment on function relay.is_own_row is 'Whether this transaction wrote a visible row. The row must be too young to be frozen.';

-- At SERIALIZABLE, a SELECT takes a predicate lock on an index page, so writers of different keys would conflict. A trial insert takes no
-- such lock.
create or replace function relay.is_key_taken(sink text, dedupe_key text) returns boolean
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  insert into relay.outbox (sink, dedupe_key, kind, body, run_at, copies) values ($1, $2, 'relay.probe', '', '9999-01-01', 0)
  on conflict do nothing;
  if found then
    raise no_data_found;
  end if;
  return true;
exception
  when no_data_found then
    return false;
end
$$;
comment on function relay.is_key_taken is 'True if the unique index has this dedupe_key. Tested by an insert that is rolled back.';

-- The result is one of:
--
-- - 'certain': the new message can be dropped now.
-- - 'likely': an earlier message waits, but a relay may claim it before the commit.
-- - 'taken': the message is no duplicate, but another message has its place in the unique index.
-- - 'free': the message is no duplicate, and can take that place.
--
-- A writer that finds no duplicate inserts and deletes a row of relay.dedupe_locks, which blocks other inserts of that row until the
-- transaction ends. The unique index cannot serialize writers, because a conflict there would drop a message of another kind. Advisory locks
-- would exhaust the lock table in a transaction with many messages.
create or replace function relay.find_duplicate(sink text, written relay.outbox) returns text
language plpgsql set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
set plan_cache_mode = force_generic_plan
as $$
#variable_conflict use_variable
declare
  v_level constant text := current_setting('transaction_isolation');
  v_is_used boolean;
  v_is_certain boolean;
  v_lock tid;
begin
  loop
    if v_level = 'serializable' then
      v_is_used := relay.is_key_taken(sink, written.dedupe_key);
    else
      v_is_used := exists (select from relay.outbox o where o.sink = sink and o.dedupe_key = written.dedupe_key);
    end if;
    if v_is_used and written.headers ? 'relay.schedule' then
      -- A tick has no change to pass on. It is skipped during a run too, and schedules that share a dedupe_key exclude each other.
      select true into v_is_certain from relay.outbox o
       where o.sink = sink and o.dedupe_key = written.dedupe_key and relay.dedupe_state(o) <> 'expired'
         and o.kind = coalesce(relay.dedupe_kind(written.kind, written.headers), o.kind)
       limit 1;
    elsif v_is_used then
      -- The writer of a reinserted message has already committed. A message of this transaction cannot be claimed before the commit.
      select case when written.due_at is not null then true when o.created_at >= now() then relay.is_own_row(o.xmin) else false end
        into v_is_certain
        from relay.outbox o
       where o.sink = sink and o.dedupe_key = written.dedupe_key and o.kind = written.kind and relay.dedupe_state(o) = 'waiting'
       order by relay.dedupe_position(o.on_duplicate, o.id) desc
       limit 1;
    end if;
    if v_is_certain is not null then
      return case when v_is_certain then 'certain' else 'likely' end;
    end if;
    exit when v_lock is not null;
    insert into relay.dedupe_locks values (hashtextextended(sink || ',' || written.dedupe_key, 0)) returning ctid into v_lock;
    delete from relay.dedupe_locks where ctid = v_lock;
    exit when v_level not like 'read %';  -- A second look would see the same snapshot.
  end loop;
  if v_is_used then
    v_is_used := exists (select from relay.outbox o
                          where o.sink = sink and o.dedupe_key = written.dedupe_key and relay.dedupe_position(o.on_duplicate, o.id) = 0);
  end if;
  return case when v_is_used then 'taken' else 'free' end;
end
$$;
comment on function relay.find_duplicate is 'Whether a new message without on_duplicate is a duplicate: certain, likely, taken or free.';

-- relay.may_claim() postpones a message by up to five seconds.
create or replace function relay.is_due(message relay.outbox) returns boolean
language sql
return message.run_at is null
       or message.due_at is not null and message.last_error is null and message.run_at <= clock_timestamp() + interval '5 s';
comment on function relay.is_due is 'Whether a message is ready, or waits only for its turn among its duplicates.';

-- The caller must know that the message `id` is waiting. The later messages are visible, so it is sent after their writers' commits.
--
-- Jobs with on_duplicate take turns, and a writer above READ COMMITTED cannot merge them. They would pile up faster than they run. So with
-- `are_jobs`, those that are due are deleted too, except for the newest one that the message `id` cannot stand in for. A job with 'keep'
-- displaces no job with newer content, so those two classes each have their own newest one.
--
-- The limit keeps a claim within its timeout. Beyond it, a duplicate is sent after all.
create or replace function relay.drop_later_duplicates(sink text, dedupe_key text, kind text, id bigint, are_jobs boolean) returns boolean
language plpgsql set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
#variable_conflict use_variable
declare
  v_later constant tid[] := array(
    select o.ctid from relay.outbox o
     where o.sink = sink and o.dedupe_key = dedupe_key and o.kind = kind and o.id > id
       and (coalesce(o.on_duplicate, 'drop') = 'drop' or are_jobs and relay.is_due(o))
     limit 100000);
  v_free tid[];
  v_dropped tid[];
begin
  if v_later = '{}' then
    return true;
  end if;
  -- Check for claims before locking any row too, so that no settle has to wait.
  v_free := relay.unclaimed(v_later, false);
  v_free := relay.unclaimed(array(select o.ctid from relay.outbox o where o.ctid = any(v_free) for update skip locked), false);
  v_dropped := v_free;
  if are_jobs then
    v_dropped := array(select unnest(v_free) except (
      select distinct on (o.on_duplicate = 'keep') o.ctid from relay.outbox o
       where o.ctid = any(v_free) and o.on_duplicate <> 'drop' and not relay.is_too_late(o.run_at, o.expires_at)
         and (o.on_duplicate <> 'keep'
              or (select not relay.may_merge(e, o) from relay.outbox e
                   where e.sink = sink and e.dedupe_key = dedupe_key and relay.dedupe_position(e.on_duplicate, e.id) in (0, id)
                     and e.id = id) is not false)
       order by o.on_duplicate = 'keep', o.created_at desc, o.id desc));
  end if;
  perform relay.withdraw(v_dropped);
  delete from relay.outbox o where o.ctid = any(v_dropped);
  return cardinality(v_free) = cardinality(v_later);
end
$$;
comment on function relay.drop_later_duplicates is 'Delete the later duplicates of a message. False if one is claimed or locked.';

create or replace function relay.drop_at_commit(sink text, dedupe_key text, kind text, id bigint) returns void
language plpgsql set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
set plan_cache_mode = force_generic_plan
as $$
#variable_conflict use_variable
declare
  v_sees_claims constant boolean := current_setting('transaction_isolation') like 'read %';
  v_first record;
begin
  select o.ctid as place, o.id, o.run_at into v_first from relay.outbox o
   where o.sink = sink and o.dedupe_key = dedupe_key and o.kind = kind and o.id < id and relay.dedupe_state(o) = 'waiting'
   order by relay.dedupe_position(o.on_duplicate, o.id)
   limit 1;
  -- An old snapshot may lack the claim of a ready message. Any other message is updated before it can be claimed, which the lock detects.
  if not found or v_first.run_at is null and not v_sees_claims then
    return;
  end if;
  if coalesce(v_first.run_at <= clock_timestamp(), true)
     and exists (select from relay.relays r where r.seen_at > clock_timestamp() - interval '30 seconds') then
    -- The shared locks of a busy key's writers could overlap without end, and keep the relays out.
    perform from relay.outbox o where o.ctid = v_first.place and o.run_at is not distinct from v_first.run_at for update skip locked;
  else
    perform from relay.outbox o where o.ctid = v_first.place and o.run_at is not distinct from v_first.run_at for share skip locked;
  end if;
  if not found then
    return;
  end if;
  if v_first.run_at is null and relay.unclaimed(array[v_first.place], false) = '{}' then
    return;
  end if;
  delete from relay.outbox o where o.sink = sink and o.dedupe_key = dedupe_key and relay.dedupe_position(o.on_duplicate, o.id) = id
     and o.on_duplicate = 'drop';
  if v_sees_claims then
    perform relay.drop_later_duplicates(sink, dedupe_key, kind, v_first.id, false);
  end if;
end
$$;
comment on function relay.drop_at_commit is 'Delete a new duplicate, if an earlier message can be locked against claims until the commit.';

-- The claim functions call this for each ready message that has a dedupe_key. It runs as the owner, so a relay's role needs no privileges
-- on the functions that it calls.
--
-- A message that must wait is scheduled for a little later, because workers do not return to a ready message that they have passed. That
-- would let later messages of its key overtake it. So a message that its key orders never waits here.
create or replace function relay.may_claim(sink text, dedupe_key text, id bigint) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
set plan_cache_mode = force_generic_plan
as $$
#variable_conflict use_variable
declare
  v_message record;
  v_state text;
  v_is_ordered boolean;
  v_is_job boolean;
  v_is_first boolean := true;
  v_must_wait boolean;
begin
  select o.ctid as place, o.kind, o.key is not null as has_key, coalesce(o.on_duplicate, 'drop') = 'drop' as is_default,
         exists (select from relay.outbox t
                  where t.sink = sink and t.dedupe_key = dedupe_key and t.kind = o.kind and t.id <> id) as has_duplicates
    into v_message
    from relay.outbox o
   where o.sink = sink and o.dedupe_key = dedupe_key and relay.dedupe_position(o.on_duplicate, o.id) in (0, id) and o.id = id;
  if not found then
    return false;  -- It was deleted after the caller's snapshot, usually by an earlier call.
  elsif not v_message.has_duplicates then
    return true;
  end if;

  v_is_ordered := v_message.has_key and exists (select from relay.sinks s where s.name = sink and s.shards > 0);
  perform from relay.outbox o where o.ctid = v_message.place for update skip locked;
  if not found then
    if not v_is_ordered then
      -- The message stays ready, so relay.take_shards must tell the worker to keep its watermarks below it.
      perform set_config('relay.has_skipped', 'on', true);
    end if;
    return v_is_ordered;
  end if;
  select relay.dedupe_state(o) into v_state from relay.outbox o where o.ctid = v_message.place;
  if v_state in ('claimed', 'expired') then
    return true;  -- The caller skips a claimed message, and an expired one is not sent.
  end if;

  -- A claim of the earlier message that is not visible yet commits after this message's writer did, so it needs no lock.
  if v_message.is_default and exists (select from relay.outbox o
                                       where o.sink = sink and o.dedupe_key = dedupe_key and o.kind = v_message.kind and o.id < id
                                         and relay.dedupe_state(o) = 'waiting') then
    perform relay.withdraw(array[v_message.place]);
    delete from relay.outbox o where o.ctid = v_message.place;
    return false;
  end if;
  if not v_message.is_default then
    -- Any number of messages with on_duplicate may be due. If each of them read all the others, a claim would take quadratic time.
    perform from relay.outbox o
      where o.sink = sink and o.dedupe_key = dedupe_key and relay.dedupe_position(o.on_duplicate, o.id) < id
        and o.kind = v_message.kind and o.id < id and relay.is_due(o) and relay.dedupe_state(o) = 'waiting'
      order by relay.dedupe_position(o.on_duplicate, o.id) desc
      limit 1;
    v_is_first := not found;
  end if;
  v_is_job := not v_is_ordered and exists (select from relay.relays r where starts_with(r.sinks -> sink ->> 'destination', 'local '));
  v_must_wait := v_is_first and v_state = 'waiting' and not relay.drop_later_duplicates(sink, dedupe_key, v_message.kind, id, v_is_job);
  if v_is_ordered then
    return true;
  end if;

  -- Taking turns is slow, so messages with on_duplicate do it only if they run as jobs.
  if not v_must_wait and (v_message.is_default or v_is_job) then
    -- An earlier message goes first, unless its writer has scheduled it for later. A later one counts only if it is claimed, and testing that
    -- first avoids a call for each of them.
    v_must_wait := exists (
      select from relay.outbox o
       where o.sink = sink and o.dedupe_key = dedupe_key and o.kind = v_message.kind and o.id <> id
         and (o.id < id or o.id in (select unnest(c.ids) from relay.claims c where c.sink = sink))
         and case relay.dedupe_state(o) when 'claimed' then true when 'expired' then false
                  else o.id < id and (o.run_at is null or num_nonnulls(o.due_at, o.last_error) > 0) end);
  end if;
  if v_must_wait then
    update relay.outbox o
       set run_at = clock_timestamp() + least(greatest((clock_timestamp() - o.created_at) / 10, '50 ms'), '5 s'),
           due_at = coalesce(o.due_at, o.created_at), destination = null
     where o.ctid = v_message.place;
  end if;
  return not v_must_wait;
end
$$;
comment on function relay.may_claim is
  'Whether a ready message with a dedupe_key may be claimed. Deletes duplicates, and postpones the message while one is being sent.';

-- These rules are not check constraints, because constraints would slow down every insert. 'drop' is accepted, so that pending messages
-- can be copied to another database.
create or replace function relay.check_on_duplicate(written relay.outbox) returns void
language plpgsql set search_path = pg_catalog, pg_temp
as $$
declare
  v_wrong constant text := case
    when written.on_duplicate not in ('keep', 'replace', 'debounce', 'drop')
    then format('on_duplicate: expected keep, replace or debounce, got %L', left(written.on_duplicate, 100))
    when written.on_duplicate is distinct from 'debounce' and written.max_wait is not null
    then 'max_wait: expected it with on_duplicate = debounce only, got it without'
    when written.dedupe_key is null then 'on_duplicate: expected a dedupe_key with it, got none'
    when written.on_duplicate = 'debounce' and (written.run_at is null or written.max_wait is null)
    then 'on_duplicate = debounce: expected run_at (the end of the quiet time) and max_wait with it, but one is null'
    when written.max_wait not between '0' and '36525 days'
    then format('max_wait: expected 0 to 36525 days, got %s', written.max_wait)
  end;
begin
  if v_wrong is not null then
    raise exception using errcode = 'check_violation', message = v_wrong;
  end if;
end
$$;

-- `live` is the pending message, and `written` is the new message. They are compared by created_at, because a replacement can inherit the
-- id of the message that it replaced. "keep" does not keep a message that will expire before it is due.
--
-- A message in doubt must stay if a fence may still be asked about it. A sink without a fence stores the nil token, and just sends it again.
create or replace function relay.may_merge(live relay.outbox, written relay.outbox) returns boolean
language sql stable
return (live.prior_tokens is null or live.prior_tokens = '{00000000-0000-0000-0000-000000000000}')
   and live.created_at <= written.created_at
   and live.kind = coalesce(relay.dedupe_kind(written.kind, written.headers), live.kind)
   and case written.on_duplicate
         when 'keep' then live.expires_at is null
                          or coalesce(live.expires_at >= written.expires_at, false)
                             and coalesce(nullif(live.run_at, 'infinity') < live.expires_at, true)
         -- A debounce does not postpone a message that is already due.
         when 'debounce' then coalesce(live.run_at < 'infinity', false)
         else true
       end
   and (live.run_at is not null or not relay.is_claimed(live.sink, live.id));
comment on function relay.may_merge is 'Whether on_duplicate of a new message applies to a live one with its dedupe_key.';

-- This deferred trigger merges duplicates when the writer commits. Its locks are therefore brief, and the surviving message can only be
-- claimed after that commit. If the existing message is claimed, locked or in doubt, both messages are delivered.
--
-- At READ COMMITTED, the function avoids exception blocks. Each merge would use a subtransaction, and more than 64 of those slow down
-- every session.
create or replace function relay.coalesce_duplicates() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_sees_claims constant boolean := current_setting('transaction_isolation') like 'read %';
  v_new tid;
  v_old tid[];
  v_first tid;
begin
  if new.on_duplicate = 'drop' and v_sees_claims then
    perform relay.drop_at_commit(new.sink, new.dedupe_key, new.kind, new.id);
  elsif new.on_duplicate = 'drop' then
    begin
      perform relay.drop_at_commit(new.sink, new.dedupe_key, new.kind, new.id);
    exception
      when serialization_failure then
        null;  -- The earlier message has changed since the snapshot, so a claim decides.
    end;
  end if;
  if new.on_duplicate = 'drop' or not v_sees_claims then
    return null;
  end if;
  select o.ctid into v_new from relay.outbox o where o.sink = new.sink and o.dedupe_key = new.dedupe_key and o.id = new.id;
  if not found then
    return null;
  end if;
  v_old := array(
    select o.ctid from relay.outbox o
     where o.sink = new.sink and o.dedupe_key = new.dedupe_key and o.id < new.id and relay.may_merge(o, new));
  -- Check for claims before locking any row. After "set constraints immediate", the locks may be held for a long time, and would block the
  -- claim's settle. That can still happen, but only if a claim commits between this check and the lock.
  if v_old = '{}' or cardinality(relay.unclaimed(v_old, false)) < cardinality(v_old) then
    return null;
  end if;
  v_old := array(select o.ctid from relay.outbox o where o.ctid = any(v_old) and relay.may_merge(o, new) for update skip locked);
  if v_old = '{}' or cardinality(relay.unclaimed(v_old, false)) < cardinality(v_old) then
    return null;
  end if;
  if new.on_duplicate = 'keep' then
    v_old := array[v_new];
  else
    -- Unless a key orders it, the new message inherits the old message's position. Otherwise, a message that is replaced often would never
    -- reach the front of a backlog.
    select o.ctid into v_first from relay.outbox o, relay.outbox n, relay.sinks s
     where o.ctid = any(v_old) and n.ctid = v_new and s.name = new.sink
       and coalesce(o.run_at, n.run_at) is null and (s.shards = 0 or coalesce(o.key, n.key) is null)
     order by o.id limit 1;
    if found then
      update relay.outbox o
         set (kind, key, payload, body, headers, message_id, max_attempts, expires_at, on_duplicate, max_wait, copies,
              created_at) = (n.kind, n.key, n.payload, n.body, n.headers, n.message_id, n.max_attempts, n.expires_at,
                             n.on_duplicate, n.max_wait, n.copies, n.created_at),
             due_at = coalesce(o.due_at, o.created_at), attempts = 0, deaths = null, last_error = null, past_errors = null,
             failed_attempts = null, error_texts = null, prior_tokens = null,
             destination = null, native = null, priority = n.priority, fair_group = n.fair_group
        from relay.outbox n
       where o.ctid = v_first and n.ctid = v_new;
      v_old := array_replace(v_old, v_first, v_new);
    end if;
  end if;
  perform relay.withdraw(v_old);
  delete from relay.outbox where ctid = any(v_old);
  return null;
end
$$;
