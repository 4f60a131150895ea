-- Messages with a dedupe_key: duplicates, and `on_duplicate`.

create or replace function relay.is_too_late(run_at timestamptz, expires_at timestamptz) returns boolean
language sql
return coalesce(expires_at <= greatest(clock_timestamp(), nullif(run_at, 'infinity')), false);
comment on function relay.is_too_late is 'True if a message has expired, or will expire before it is due.';

create or replace function relay.dedupe_kind(kind text, headers jsonb) returns text
language sql immutable parallel safe
return case when headers ->> 'relay.dedupe' = 'kind' then kind end;
comment on function relay.dedupe_kind is
  'The kind to which a message''s deduplication is limited, or null if it applies across all kinds.';

-- With deduplication per kind, the unique index cannot serialize concurrent writers, because it does not contain the kind. Instead, each
-- writer inserts and deletes a row of relay.dedupe_locks, which blocks other inserts of that row until the transaction ends. Advisory locks
-- would exhaust the lock table in a transaction with many messages.
create or replace function relay.has_duplicate(sink text, dedupe_key text, kind text) returns boolean
language plpgsql set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_is_live boolean;
  v_lock tid;
begin
  loop
    -- The message of a cancelled job has expired, but keeps its dedupe_key while the job runs.
    select bool_or(case when not relay.is_too_late(o.run_at, o.expires_at) then true
                        when o.headers ? 'relay.cancelled' then relay.is_claimed(o.sink, o.id) else false end) into v_is_live
      from relay.outbox o where o.sink = $1 and o.dedupe_key = $2 and ($3 is null or o.kind = $3);
    exit when v_is_live or $3 is null or v_lock is not null or current_setting('transaction_isolation') not like 'read %';
    insert into relay.dedupe_locks values (hashtextextended($1 || ',' || $2, 0)) returning ctid into v_lock;
    delete from relay.dedupe_locks where ctid = v_lock;
  end loop;
  return v_is_live;
end
$$;
comment on function relay.has_duplicate is
  'True if a pending message has this dedupe_key (and kind, if given), false if only expired messages do, and null if none does.';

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

create or replace function relay.free_key(sink text, dedupe_key text) returns boolean
language plpgsql set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_expired record;
begin
  select o.ctid as place, o.id, o.shard, o.run_at, coalesce(o.headers ? 'relay.cancelled', false) as is_cancelled into v_expired
    from relay.outbox o
   where o.sink = $1 and o.dedupe_key = $2 and o.on_duplicate is null and relay.is_too_late(o.run_at, o.expires_at)
     for update;
  if not found then
    return true;
  end if;
  -- This repeats the steps of relay.unclaimed, which refuses to run above READ COMMITTED. At those levels, we miss a claim that is newer
  -- than our snapshot. That is safe: the claim's settle only has to wait for this transaction.
  if v_expired.run_at is null and (select s.shards > 0 from relay.sinks s where s.name = $1) then
    perform pg_advisory_xact_lock_shared(hashtext('relay shard of ' || $1), v_expired.shard);
  end if;
  if relay.is_claimed($1, v_expired.id) then
    raise no_data_found;
  end if;
  -- The index outbox_dedupe allows any number of rows that have on_duplicate.
  update relay.outbox set on_duplicate = 'keep' where ctid = v_expired.place;
  return true;
exception
  -- The exception releases the locks that this block took, so that no settle has to wait for the caller's transaction.
  when no_data_found then
    return v_expired.is_cancelled;
end
$$;
comment on function relay.free_key is
  'Release the dedupe_key of an expired message. Returns false if that message is claimed. A cancelled job keeps its dedupe_key while '
  'it runs.';

-- These rules are not check constraints, because constraints would slow down every insert.
create or replace function relay.check_on_duplicate(written relay.outbox) returns void
language plpgsql set search_path = pg_catalog, pg_temp
as $$
declare
  v_wrong constant text := case
    when written.on_duplicate not in ('keep', 'replace', 'debounce')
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
create or replace function relay.may_merge(live relay.outbox, written relay.outbox) returns boolean
language sql stable
return live.prior_tokens is null and live.created_at <= written.created_at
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
-- The function avoids exception blocks. Each merge would use a subtransaction, and more than 64 of those slow down every session.
create or replace function relay.coalesce_duplicates() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_new tid;
  v_old tid[];
  v_first tid;
begin
  if current_setting('transaction_isolation') not in ('read committed', 'read uncommitted') then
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
    -- In an unordered sink, the new message inherits the old message's position. Otherwise, a message that is replaced often would never
    -- reach the front of a backlog.
    select o.ctid into v_first from relay.outbox o, relay.outbox n, relay.sinks s
     where o.ctid = any(v_old) and n.ctid = v_new and s.name = new.sink
       and coalesce(o.run_at, n.run_at) is null and s.shards = 0
     order by o.id limit 1;
    if found then
      update relay.outbox o
         set (kind, key, payload, body, headers, message_id, max_attempts, expires_at, on_duplicate, max_wait, copies,
              created_at) = (n.kind, n.key, n.payload, n.body, n.headers, n.message_id, n.max_attempts, n.expires_at,
                             n.on_duplicate, n.max_wait, n.copies, n.created_at),
             due_at = coalesce(o.due_at, o.created_at), attempts = 0, deaths = null, last_error = null, past_errors = null,
             failed_attempts = null, error_texts = null,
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
