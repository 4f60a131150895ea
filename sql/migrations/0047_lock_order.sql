-- Claims lock relay.claims before any other table, so that later upgrades can rely on that order.
-- That changes relay.take_rows and relay.take_shards. Everything else in this migration changes only comments.

-- These statements precede the generated part, so that `make schema` does not replace a function just for its description.
comment on function relay.names_sinks is
  'Whether the text is a comma-separated list of valid sink names: at most 63 characters each, and 1024 in total.';
comment on function relay.routes_digest is
  'A digest of the source of relay.route(), and of the routes and sinks from which it is generated.';
comment on function relay.shard_of is 'The shard of a message, given the number of shards of its sink. Always 0 in an unordered sink.';
comment on function relay.add_attempt is 'If has_failed, append an entry to a list of failed attempts, and keep the latest twenty.';
comment on function relay.withdraw is
  'Record that these rows are about to be deleted or rescheduled, so that their stuck keys stop waiting for them.';
comment on function relay.unclaimed is
  'Return the unclaimed rows among those that the caller has locked. If wait is false, omit shards that are being claimed.';
comment on function relay.set_run_at is 'Reschedule unclaimed rows. If the new time is not in the future, parked messages stay parked.';
comment on function relay.lock_all is
  'Lock the pending messages with a dedupe_key against claims. Returns null and keeps no lock if it is too late.';
comment on function relay.lock_job(text) is
  'Lock the copies of a Sidekiq job against claims. Returns an empty array and keeps no lock if it is too late.';
comment on function relay.reschedule is
  'Set run_at (null means now) of the pending messages with a dedupe_key. Returns false if it is too late or none exists.';
comment on function relay.returned_after is
  'A lower bound for finding returned messages: no message of the sink up to this id has become ready again.';
comment on function relay.first_stuck_keys is
  'The transaction ids of some of the sink''s stuck keys, including the oldest. Returns no row if no key is stuck.';
comment on function relay.newly_claimed is
  'The ids of the sink''s currently claimed messages, excluding the claims whose tokens are in "known".';
comment on function relay.is_claimed is 'Whether a message is claimed. Takes no lock, so the result can be out of date immediately.';
comment on function relay.like_of is 'Convert a pattern of kinds, with the wildcards * and ?, to a LIKE pattern.';
comment on function relay.size_of is
  'The size of a message in bytes. If "stored" is true, returns the stored size, which needs no decompression.';
comment on function relay.dedupe_kind is
  'The kind to which a message''s deduplication is limited, or null if it applies across all kinds.';
comment on function relay.has_duplicate is
  'True if a pending message has this dedupe_key (and kind, if given), false if only expired messages do, and null if none does.';
comment on function relay.free_key is
  'Release the dedupe_key of an expired message. Returns false if that message is claimed. A cancelled job keeps its dedupe_key while '
  'it runs.';
comment on function relay.make_history_table is 'Create the table for one day of a sink''s history if it is missing, and return its name.';
comment on function relay.job_ids is 'The job ids among a batch''s message ids. The history indexes only these.';
comment on function relay.lock_kind is
  'Lock the messages with a kind and dedupe_key against claims. Returns an empty array and keeps no lock if it is too late.';
comment on function relay.remember is 'Append the last error to past_errors, unless the next error is the same. Keeps the latest twenty.';
comment on function relay.add_token is 'Append a token to prior_tokens, and keep the latest hundred. A null token changes nothing.';
comment on function relay.holds_of is 'A JSON object that maps the id of each held message at these ctids to the id of a matching hold.';
comment on function relay.weight_of is
  'The bytes that a message counts towards the size of its batch, or infinity if it must be claimed alone.';
comment on function relay.set_identities is
  'Give one table the replica identity that its publications need. With "back", also reset an unneeded full identity. Returns true '
  'after a change, false if the table is locked, and null if nothing is left to do or another session is doing it.';
comment on function relay.advance_ids() is
  'Advance all sequences past the ids in use. Returns the highest message id, or null if its sequence was not behind.';
comment on function relay.lagging_sequences() is 'The sequences that are behind the ids in their tables, each with the highest id found.';
comment on function relay.publish is 'Write an event in the caller''s transaction, and return its message_id.';
comment on function relay.enqueue is
  'Write a job in the caller''s transaction. Returns its message_id, or null if a pending message has the same dedupe_key.';

-- Generated by `make schema` from sql/functions/. Edit the functions there.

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

create or replace function relay.store_job_failure(sink text, source text, consumer_group text, message_id uuid, kind text,
                                        error text, payload json, body bytea, key text, headers jsonb, created_at timestamptz,
                                        retry_after interval, counted boolean, rejected boolean, blocks boolean, suspect boolean,
                                        max_attempts integer, traceback text, traceback_with_text text) returns text
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
#variable_conflict use_variable
declare
  v_sink constant relay.sinks := (select s from relay.sinks s where s.name = sink);
  v_attempts constant integer := (error is not null and counted)::integer;
  v_retry_at constant timestamptz := case when error is not null then clock_timestamp() + retry_after end;
  v_is_ordered constant boolean := v_sink.shards > 0 and key is not null;
  v_problem constant text := case
    when v_sink.name is null then format('sink: expected a sink that relay apply has written, got %L', left(sink, 100))
    when coalesce(source, '') !~ '^[a-z0-9_-]{1,63}$' then format('source: expected the name of a sink, got %L', left(source, 100))
    when coalesce(octet_length(consumer_group), 0) not between 1 and 255 then 'consumer_group: expected a name of 1 to 255 bytes'
    when message_id is null then 'message_id: expected the id that the message has in the broker, got null'
    when coalesce(length(kind), 0) not between 1 and 255 then 'kind: expected 1 to 255 characters'
    when (payload is null) = (body is null) then 'payload, body: expected exactly one of them'
    when jsonb_typeof(headers) <> 'object' then 'headers: expected a JSON object'
    when max_attempts < 1 then 'max_attempts: expected at least 1'
    when num_nulls(counted, rejected, blocks, suspect) > 0 then 'counted, rejected, blocks, suspect: expected true or false, got null'
    when rejected and error is null then 'error: expected the reason why the message is rejected, got null'
    when retry_after is null or retry_after > '36525 days' then 'retry_after: expected at most 36525 days'
  end;
  v_created_at constant timestamptz := coalesce(created_at, clock_timestamp());
  v_failed constant jsonb := relay.add_attempt(null, v_attempts = 1 or rejected, 1, left(error, 500), traceback);
  v_texts constant jsonb := relay.add_attempt(null, v_failed is not null and traceback_with_text is not null, 1, null,
                                              traceback_with_text);
  v_dedupe_key text;
  v_reserved_id bigint;
  v_id bigint;
begin
  if v_problem is not null then
    raise exception using errcode = 'invalid_parameter_value', message = v_problem;
  end if;
  -- A writer may use one message_id for several messages, so the content counts too.
  v_dedupe_key := format('%sfrom:%s:%s:%s', relay.failure_prefix(key), source, consumer_group, left(encode(sha256(
    uuid_send(message_id) || convert_to(kind, 'UTF8') || coalesce(body, convert_to(payload::text, 'UTF8'))), 'hex'), 32));
  -- Two consumers may have the same message, and relay.dead has no unique key.
  perform pg_advisory_xact_lock(hashtext('relay failures of ' || sink), hashtext(v_dedupe_key));
  if exists (select from relay.outbox o where o.sink = sink and o.dedupe_key = v_dedupe_key)
     or exists (select from relay.dead d where d.sink = sink and d.dedupe_key = v_dedupe_key) then
    return 'duplicate';
  end if;

  -- This lock prevents a hand-over from starting between the following check and the insert.
  lock table relay.outbox in row exclusive mode;
  if v_is_ordered and exists (select from relay.handovers h where h.old_sink = source) then
    update relay.handovers h
       set next_id = h.next_id + 1
     where h.next_id < h.id
       and h.id = (select min(w.id) from relay.handovers w
                    where w.old_sink = source and w.next_id < w.id and relay.bucket_of(key, null, null) = any (w.buckets))
    returning h.next_id - 1 into v_reserved_id;
  end if;
  v_id := coalesce(v_reserved_id, nextval('relay.outbox_id_seq'));

  if rejected or v_attempts >= coalesce(max_attempts, v_sink.max_attempts) then
    insert into relay.dead (id, sink, shard, kind, key, payload, body, headers, message_id, attempts, max_attempts, dedupe_key, error,
                            created_at, failed_attempts, error_texts)
    values (v_id, sink, relay.shard_of(key, message_id, v_sink.shards), kind, key, payload, body, headers, message_id, v_attempts,
            max_attempts, v_dedupe_key, left(error, 500), v_created_at, v_failed, v_texts);
    if v_is_ordered and blocks then
      insert into relay.stuck_keys as stuck (sink, key_hash, key, upto, reason)
      values (sink, relay.hash_of(key, null), key, v_id - 1, left(error, 500))
          on conflict on constraint stuck_keys_pkey do update
         set upto = least(stuck.upto, excluded.upto), retry_at = null, destination = null, hold = null, reason = excluded.reason;
    end if;
    return 'dead';
  end if;

  -- Setting due_at lets claims find a reserved id below their watermarks, and stops a strict sink from assigning a new id.
  insert into relay.outbox as o (id, sink, kind, key, payload, body, headers, message_id, run_at, attempts, max_attempts, dedupe_key,
                                 last_error, created_at, due_at, deaths, failed_attempts, error_texts)
  overriding system value
  values (v_id, sink, kind, key, payload, body, headers, message_id, case when not v_is_ordered then v_retry_at end, v_attempts,
          max_attempts, v_dedupe_key, left(error, 500), v_created_at, case when v_reserved_id is not null then v_created_at end,
          case when suspect then 2 end, v_failed, v_texts)
  returning o.id into v_id;
  -- In an ordered sink, the retry time is stored on the key, and the next claim parks the message. The key may already be stuck at a later
  -- message, which waits for a hand-over.
  if v_is_ordered and v_retry_at > clock_timestamp() then
    insert into relay.stuck_keys as stuck (sink, key_hash, key, upto, retry_at, reason)
    values (sink, relay.hash_of(key, null), key, v_id - 1, v_retry_at, left(error, 500))
        on conflict on constraint stuck_keys_pkey do update
       set upto = excluded.upto, retry_at = excluded.retry_at, destination = null, hold = null, reason = excluded.reason
     where excluded.upto < stuck.upto and stuck.retry_at is not null;
  end if;
  return 'stored';
end
$$;
comment on function relay.store_job_failure is 'As relay.store_failure, with the tracebacks of a Python job. Relays call it.';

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

create or replace function relay.job_state(message_id uuid)
returns table (sink text, state text, attempts integer, run_at timestamptz)
language plpgsql stable security definer
set search_path = pg_catalog, pg_temp set enable_seqscan = off set enable_bitmapscan = on set jit = off
set plan_cache_mode = force_custom_plan
as $$
#variable_conflict use_column
declare
  -- Skip the daily tables of earlier releases, which have neither job ids nor their index. Include the day of the upgrade, which can have
  -- job ids but lacks the index.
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

create or replace function relay.compile_routes() returns void
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $compile$
declare
  v_sinks text;
  v_shards text;
  v_strict text;
  v_bucket text;
  v_groups text;
begin
  -- Concurrent compilations would fail with "tuple concurrently updated", so this lock serializes them. A table lock would deadlock,
  -- because both transactions have already written to the tables.
  -- Use hash seed 1, so that this lock differs from the per-key locks of strict sinks, which use seed 0.
  perform pg_advisory_xact_lock(hashtextextended('relay.compile_routes', 1));

  select string_agg(format(E'\n      case when %s then %L end', t.condition, t.sink), ',' order by t.sink)
    into v_sinks
    from (select r.sink,
                 string_agg(format(case when r.lo = 0 and r.hi = 100 then 'new.kind operator(pg_catalog.~~) %L'
                                        else 'new.kind operator(pg_catalog.~~) %L'
                                             ' and v_bucket operator(pg_catalog.>=) %s'
                                             ' and v_bucket operator(pg_catalog.<) %s' end,
                                   r.kind_like, r.lo, r.hi), ' or ' order by r.kind, r.lo) as condition
            from relay.routes r group by r.sink) t;
  select E'\n  v_bucket constant bigint := relay.bucket_of(new.key, new.dedupe_key, new.message_id);'
    into v_bucket
   where exists (select from relay.routes r where r.lo > 0 or r.hi < 100);
  select 'case '
         || string_agg(format('when new.sink operator(pg_catalog.=) %L'
                              ' then pg_catalog.abs((relay.hash_of(new.key, new.message_id) operator(pg_catalog.>>) 32)'
                              ' operator(pg_catalog.%%) %s)::pg_catalog.int2',
                              s.name, s.shards), ' ' order by s.name)
         || ' else 0::pg_catalog.int2 end'
    into v_shards
    from relay.sinks s where s.shards > 0;
  select format($if$
  if new.key is not null and new.due_at is null and new.sink operator(pg_catalog.=) any (array[%s]) then
    -- Assign the id under the lock, so that the messages of a key commit in id order. A reinserted message keeps its id.
    perform pg_catalog.pg_advisory_xact_lock(relay.hash_of(new.key, null));
    new.id := pg_catalog.nextval('relay.outbox_id_seq'::pg_catalog.regclass);
  end if;$if$, string_agg(quote_literal(s.name), ', ' order by s.name))
    into v_strict
    from relay.sinks s where s.strict having count(*) > 0;
  -- The lowest bit is set because 0 stands for "no group" in the index outbox_turns.
  select 'case '
         || string_agg(format('when new.sink operator(pg_catalog.=) %L'
                              ' then pg_catalog.hashtext(pg_catalog.concat(%s)) operator(pg_catalog.|) 1', s.name, t.parts),
                       ' ' order by s.name)
         || ' end'
    into v_groups
    from relay.sinks s
   cross join lateral (
         select string_agg(format('coalesce(%s, %L)',
                                  case p.found[1] when 'kind' then 'new.kind' when 'key' then 'new.key'
                                       else format('new.headers operator(pg_catalog.->>) %L::pg_catalog.text', p.found[2]) end,
                                  p.found[3]), ', ''/'', ' order by p.nth) as parts
           from regexp_matches(s.fair_by, '[{](kind|key|header[.]([^:{}]+))(?::([^{}]*))?[}]', 'g') with ordinality p (found, nth)) t
   where t.parts is not null;
  execute format('create or replace function relay.group_of(new relay.outbox) returns integer language plpgsql'
                 ' set search_path = pg_catalog, pg_temp as %L', format('begin return %s; end', coalesce(v_groups, 'null')));

  execute format('create or replace function relay.route() returns trigger language plpgsql as %L', format($route$
declare
  v_broken pg_catalog.text;
  v_listeners pg_catalog.int8;%s
begin
  -- Fast path: this condition is false for a typical valid message, which then skips the detailed checks.
  if pg_catalog.num_nonnulls(new.sink, new.body, new.run_at, new.max_attempts, new.dedupe_key, new.priority)
       operator(pg_catalog.>) 0
     or new.payload is null or new.kind operator(pg_catalog.=) ''
     or pg_catalog.octet_length(new.kind) operator(pg_catalog.>) 255
     or pg_catalog.jsonb_typeof(new.headers) operator(pg_catalog.<>) 'object'
  then
    if new.shard is null and new.run_at operator(pg_catalog.=) 'infinity' then
      raise exception using errcode = 'check_violation',
        message = 'relay.outbox.run_at: expected a point in time or null, got infinity: such a message would never be sent';
    end if;
    if new.sink is not null then
      if new.shard is null and not relay.names_sinks(new.sink) then
        raise exception using errcode = 'check_violation', message = pg_catalog.format(
          'sink: expected the name of a sink (at most 63 of a-z, 0-9, _, -), or several with commas between them, got %%L',
          pg_catalog.left(new.sink, 100)),
          hint = 'Leave it out where the routes should decide.';
      end if;
    end if;
    v_broken := case
      when new.kind is null then null  -- The NOT NULL constraint reports this case.
      when pg_catalog.octet_length(new.dedupe_key) operator(pg_catalog.>) 1024 then 'outbox_dedupe_key_check'
      when pg_catalog.jsonb_typeof(new.headers) operator(pg_catalog.<>) 'object' then 'outbox_headers_check'
      when new.kind operator(pg_catalog.=) '' or pg_catalog.char_length(new.kind) operator(pg_catalog.>) 255
      then 'outbox_kind_check'
      when new.max_attempts operator(pg_catalog.<=) 0 then 'outbox_max_attempts_check'
      when (new.payload is null) operator(pg_catalog.=) (new.body is null) then 'payload_or_body'
      when new.priority operator(pg_catalog.<>) all ('{urgent,high,normal,low}'::pg_catalog.text[])
      then 'priority_is_urgent_high_normal_or_low'
    end;
    if v_broken is not null then
      raise exception using errcode = 'check_violation', schema = 'relay', table = 'outbox', constraint = v_broken,
        message = pg_catalog.format('new row for relation "outbox" violates check constraint "%%s"', v_broken);
    elsif tg_when operator(pg_catalog.=) 'AFTER' then
      return null;
    end if;
  end if;

  if new.sink is null or new.shard is null then
    new.sink := coalesce(new.sink, pg_catalog.array_to_string(array[%s]::pg_catalog.text[], ','));
    if new.sink operator(pg_catalog.=) '' then
      new.sink := 'unrouted';
    end if;
    new.shard := %s;%s%s
  end if;

  -- The sequence encodes until when relays listen (high bits), and for which sinks (low 31 bits). If the writer may not read the sequence,
  -- assume that relays listen for all sinks.
  v_listeners := case when pg_catalog.has_sequence_privilege('relay.listeners'::pg_catalog.regclass::pg_catalog.oid, 'select')
                      then pg_catalog.pg_sequence_last_value('relay.listeners') else 9223372036854775807 end;
  if v_listeners operator(pg_catalog.>) 0 then
    if (case when (v_listeners operator(pg_catalog.>>) 31)
                   operator(pg_catalog.<) pg_catalog.date_part('epoch', pg_catalog.clock_timestamp()) then false
            when ((v_listeners operator(pg_catalog.>>) pg_catalog.abs(pg_catalog.hashtext(new.sink) operator(pg_catalog.%%) 31))
                    operator(pg_catalog.&) 1) operator(pg_catalog.=) 0
                 and new.sink operator(pg_catalog.!~~) '%%,%%' then false
            when pg_catalog.current_setting('relay.notify', true) operator(pg_catalog.=) 'off' then false
            -- The budget is charged once per transaction, so later rows notify directly. A call inside the condition is cheaper than
            -- PERFORM, and "is null" makes the result false.
            when pg_catalog.current_setting('relay.has_notified', true) operator(pg_catalog.=) 'on'
            then pg_catalog.pg_notify('relay', pg_catalog.left(new.sink, 1024)) is null
            -- A transaction that has sent NOTIFY cannot be prepared, so notifications are opt-in if two-phase commit is enabled.
            when pg_catalog.current_setting('max_prepared_transactions') operator(pg_catalog.=) '0'
                 or pg_catalog.current_setting('relay.notify', true) operator(pg_catalog.=) 'on'
            -- Skip relay.notify() while it would send nothing, which is when 200 to 400 ms of its budget are spent.
            then (case when pg_catalog.has_sequence_privilege('relay.notify_budget'::pg_catalog.regclass::pg_catalog.oid, 'select')
                       then pg_catalog.abs(pg_catalog.pg_sequence_last_value('relay.notify_budget') operator(pg_catalog.-) 300
                              operator(pg_catalog.-) (1000 operator(pg_catalog.*) pg_catalog.date_part('epoch', pg_catalog.clock_timestamp())))
                            operator(pg_catalog.<) 100 end) is not true end)
    then
      new.claim_token := '00000000-0000-0000-0000-000000000000';  -- Ask relay.route_special() to notify.
    end if;
  end if;
  return new;
end
$route$, v_bucket, v_sinks, coalesce(v_shards, '0'),
    coalesce(E'\n    new.fair_group := ' || v_groups || ';', ''), coalesce(v_strict, '')));
end
$compile$;

create or replace function relay.route_special() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
declare
  v_named constant text[] := string_to_array(new.sink, ',');
  v_level constant text := current_setting('transaction_isolation');
  v_sinks text[] := '{}';
  v_kept text[] := '{}';
  v_sink text;
  v_strict boolean;
  v_is_fair boolean;
  v_duplicate boolean;
  v_any_expired boolean := false;
begin
  -- relay.route() requests a notification through this otherwise unused column, because writers may not update the budget themselves.
  if new.claim_token = '00000000-0000-0000-0000-000000000000' then
    new.claim_token := null;
    perform relay.notify(new.sink);
  end if;
  if new.due_at is not null then
    new.returned_xid := pg_current_xact_id()::text::bigint;
  end if;
  if new.copies = 0 then
    return new;  -- This row is a trial insert by relay.is_key_taken().
  end if;
  if (new.on_duplicate is not null or new.max_wait is not null) and new.due_at is null and new.copies is null then
    perform relay.check_on_duplicate(new);
  end if;
  -- Look up each sink separately. With a join, the planner might scan the whole index.
  foreach v_sink in array v_named loop
    if cardinality(array_positions(v_named, v_sink)) > 1 then
      raise exception using errcode = 'check_violation',
        message = format('sink: expected each sink once, got %L', left(new.sink, 100));
    end if;
    if new.dedupe_key is not null and new.on_duplicate is null and v_level <> 'serializable' then
      v_duplicate := relay.has_duplicate(v_sink, new.dedupe_key, relay.dedupe_kind(new.kind, new.headers));
      -- A plain insert of a duplicate does nothing, as "on conflict do nothing" would.
      continue when v_duplicate;
      v_any_expired := v_any_expired or v_duplicate is not null;
    elsif new.on_duplicate = 'keep' and new.due_at is null and new.copies is null and v_level like 'read %' then
      -- The writer sees a duplicate, but a copy is still inserted, because the existing message may be claimed before this commit.
      if exists (select from relay.outbox o
                  where o.sink = v_sink and o.dedupe_key = new.dedupe_key and relay.may_merge(o, new)) then
        v_kept := v_kept || v_sink;
        continue;
      end if;
    end if;
    v_sinks := v_sinks || v_sink;
  end loop;
  foreach v_sink in array v_sinks[2:] || v_kept loop
    new.copies := cardinality(v_sinks || v_kept);
    insert into relay.outbox (sink, kind, key, payload, body, headers, message_id, run_at, max_attempts, dedupe_key,
                              created_at, expires_at, on_duplicate, max_wait, copies, priority)
    values (v_sink, new.kind, new.key, new.payload, new.body, new.headers, new.message_id, new.run_at, new.max_attempts,
            new.dedupe_key, new.created_at, new.expires_at, new.on_duplicate, new.max_wait, new.copies, new.priority)
    on conflict do nothing;
  end loop;
  if v_sinks = '{}' and new.sink <> '' then
    return null;
  end if;
  if new.sink <> v_sinks[1] then
    new.sink := v_sinks[1];
    select relay.shard_of(new.key, new.message_id, s.shards), s.strict, s.fair_by is not null
      into new.shard, v_strict, v_is_fair
      from relay.sinks s where s.name = new.sink;
    new.shard := coalesce(new.shard, 0);
    if v_is_fair then
      new.fair_group := relay.group_of(new);
    end if;
    -- Enforce strict order here, because relay.route() could not do so while `sink` was a list.
    if v_strict and new.key is not null and new.due_at is null then
      perform pg_advisory_xact_lock(relay.hash_of(new.key, null));
      new.id := nextval('relay.outbox_id_seq');
    end if;
  end if;
  if v_level = 'serializable' and new.dedupe_key is not null and new.on_duplicate is null then
    v_any_expired := relay.is_key_taken(new.sink, new.dedupe_key);
  end if;
  if v_any_expired then
    if not relay.free_key(new.sink, new.dedupe_key) then
      -- The expired message is claimed and must not be changed. Setting on_duplicate exempts the new row from the unique index.
      new.on_duplicate := 'keep';
    end if;
  end if;
  if new.dedupe_key is not null and new.on_duplicate is null and (v_level <> 'serializable' or v_any_expired)
     and relay.dedupe_kind(new.kind, new.headers) is not null then
    -- The new row also needs that exemption if deduplication is per kind, and a message of another kind has the dedupe_key.
    if exists (select from relay.outbox o
                where o.sink = new.sink and o.dedupe_key = new.dedupe_key and o.on_duplicate is null and o.kind <> new.kind) then
      if v_level = 'serializable' and relay.has_duplicate(new.sink, new.dedupe_key, new.kind) then
        return null;
      end if;
      new.on_duplicate := 'keep';
    end if;
  end if;
  if new.on_duplicate = 'debounce' and new.run_at is not null then
    -- max_wait counts from the earliest message that the new message replaces.
    new.max_wait := least(new.created_at + new.max_wait,
                          case when v_level like 'read %' then
                            (select min(o.created_at + o.max_wait) from relay.outbox o
                              where o.sink = new.sink and o.dedupe_key = new.dedupe_key and relay.may_merge(o, new)) end)
                    - new.created_at;
    new.run_at := least(new.run_at, new.created_at + new.max_wait);
  end if;
  if new.run_at <= clock_timestamp() then
    new.run_at := null;
  elsif new.run_at < coalesce(new.expires_at, 'infinity') and new.on_duplicate is null and exists (
          select from relay.sinks s
           where s.name = new.sink and new.run_at <= clock_timestamp() + make_interval(secs => s.hand_over)) then
    new.headers := coalesce(new.headers, '{}') || jsonb_build_object('relay.at', extract(epoch from new.run_at));
    new.run_at := null;
  end if;
  return new;
end
$$;

create or replace function relay.settle_delivered(token uuid, places tid[], lowest bigint, bits bytea, ids bigint[], bytes bigint,
                                       destinations text, positions text) returns json
language plpgsql strict
set search_path = pg_catalog, pg_temp set enable_seqscan = off set enable_bitmapscan = off set enable_sort = off set jit = off
set extra_float_digits = 1 set plan_cache_mode = force_generic_plan
as $$
#variable_conflict use_variable
declare
  v_claim record;
  v_needs_history boolean;
  v_is_locked boolean := false;
  v_deleted bigint;
  v_bits constant bigint := 8 * length(bits)::bigint;
begin
  -- Read the history setting from the database, so that a relay with an outdated configuration leaves no gap in the history.
  delete from relay.claims c where c.token = token
  returning c.sink, c.worker, c.claimed_at, c.shards, c.counts, c.ids,
            (select s.history is not null from relay.sinks s where s.name = c.sink) as has_history
    into v_claim;
  if not found then
    return '{"ended": false}';
  end if;
  v_needs_history := coalesce(v_claim.has_history, false);
  -- The first pass uses the caller's ctids. If rows have moved, they are locked by id, and a second pass uses their new ctids.
  while places <> '{}' loop
    if v_needs_history then
      -- xmin identifies the writer's transaction only if the row was never updated.
      with batch as materialized (
        select array_agg(o.id) as ids, array_agg(o.message_id) as message_ids, array_agg(o.kind) as kinds,
               array_agg(o.key) as keys, array_agg(o.payload) as payloads, array_agg(o.body) as bodies,
               array_agg(o.headers) as headers, array_agg(o.max_attempts) as max_attempts, array_agg(o.created_at) as created_ats,
               array_agg(case when o.due_at is null and o.last_error is null then o.xmin end) as transactions,
               jsonb_object_agg(o.id, jsonb_build_array(o.attempts, o.past_errors || o.last_error, o.prior_tokens))
                 filter (where o.last_error is not null) as failures
          from relay.outbox o
         where o.ctid = any(places) and case when o.run_at is null then o.sink = v_claim.sink end
      ), stored as (
        insert into relay.history_batches (sink, claimed_at, worker, bytes, ids, message_ids, kinds, keys, payloads, bodies, headers,
                                           max_attempts, created_ats, transactions, failures, destinations, positions)
        select v_claim.sink, v_claim.claimed_at, v_claim.worker, bytes, batch.*,
               case when not v_is_locked then string_to_array(nullif(destinations, ''), E'\n', '') end,
               case when not v_is_locked then string_to_array(nullif(positions, ''), E'\n', '') end
          from batch
         where v_is_locked or batch.ids = ids
      )
      select not v_is_locked and batch.ids is distinct from ids into v_needs_history from batch;
    end if;
    if v_is_locked or (v_bits > 0 and not v_needs_history) then
      -- The CASE hides the conditions on id from the planner, which might otherwise use an index instead of the ctids.
      delete from relay.outbox o
       where o.ctid = any(places)
         and case when v_is_locked then true
                  when o.id >= lowest and o.id - lowest < v_bits and o.sink = v_claim.sink and o.run_at is null
                  then get_bit(bits, o.id - lowest) = 1 end;
      get diagnostics v_deleted = row_count;
      exit when v_is_locked or v_deleted = cardinality(places);
    end if;
    -- Look up each row by shard and id. Given only the ids and stale statistics, the planner would scan a whole shard.
    places := array(
      select found.place
        from unnest(v_claim.ids,
                    array(select s.shard from unnest(v_claim.shards, v_claim.counts) as s (shard, messages)
                           cross join generate_series(1, s.messages))) as claimed (id, shard)
       cross join lateral (
             select o.ctid as place from relay.outbox o
              where o.sink = v_claim.sink and o.shard = coalesce(claimed.shard, 0) and o.run_at is null and o.id = claimed.id
                and case when v_bits = 0 then claimed.id in (select unnest(ids))
                         when claimed.id >= lowest and claimed.id - lowest < v_bits
                         then get_bit(bits, claimed.id - lowest) = 1 end
              limit 1
                for update) found);
    v_is_locked := true;
  end loop;
  -- After a failover, the relay uses `server` and `at` to find out whether this commit was lost.
  return json_build_object('ended', true, 'transaction', pg_current_xact_id()::text, 'has_history', v_claim.has_history,
                           'server', date_part('epoch', pg_postmaster_start_time()), 'at', date_part('epoch', clock_timestamp()));
end
$$;
comment on function relay.settle_delivered is
  'End a claim, and delete its delivered messages, after copying them to the history. If the claim is gone, nothing is written.';

create or replace function relay.take_rows(
  token uuid, sink text, worker text, lease_seconds float8,  -- The new row of relay.claims.
  max_messages integer, max_bytes bigint,
  without_data boolean,                                      -- Take one message, and leave its data for a separate read.
  stop_if_prioritized boolean,                               -- Take nothing if a ready message has a priority or a group.
  server timestamptz, since bigint, older_xids bigint[],     -- The bound of relay.open_claims.
  returned_after bigint,                                     -- The bound of relay.returned_after.
  after bigint,                                              -- Take the oldest messages above this id, and first the returned ones.
  chosen tid[] default null,                                 -- Take only the messages at these ctids, in this order.
  settled json default null                                  -- The result of a settle. If its claim was gone, take nothing.
) returns setof relay.claimed_message
language plpgsql
set search_path = pg_catalog, pg_temp set enable_seqscan = off set enable_bitmapscan = off set enable_sort = off set jit = off
set extra_float_digits = 1 set plan_cache_mode = force_generic_plan set work_mem = '64MB'
as $$
#variable_conflict use_variable
declare
  v_at constant timestamptz := clock_timestamp();
  v_first bigint;
  v_is_running boolean;
  v_has_turns boolean;
  v_known uuid[];
  v_claimed bigint[];
  v_ctids tid[];
  v_ids bigint[];
  v_weights float8[];
  v_bytes float8;
  v_length integer;
  v_last relay.claimed_message;
begin
  -- After a switch-over, the former primary may keep running. A claim that found nothing there would keep its worker on that server.
  if current_setting('transaction_read_only')::boolean then
    raise exception using errcode = 'read_only_sql_transaction', message = 'cannot claim messages in a read-only transaction';
  end if;
  -- This must be the first lock: see lock_outbox in database/migrate.sql.
  -- Whoever pauses the sink also sees by this lock that a claim is under way, and waits for it.
  lock table relay.claims in row exclusive mode;
  -- Try again if other workers claimed all the selected rows first.
  for v_try in 1 .. 10 loop
    exit when settled ->> 'ended' = 'false';

    -- 1. See whether anything is ready. In a steady flow, most calls end here.
    if chosen is null then
      select r.id, (select o.id from relay.outbox o
                     where o.sink = sink and o.shard = 0 and o.run_at is null and o.id > after
                     order by o.id
                     limit 1)
        into returned_after, v_first
        from relay.returned_after(sink, server, since, older_xids, returned_after) r;
      exit when v_first is null and returned_after >= after;
    end if;
    if current_setting('transaction_isolation') not in ('read committed', 'read uncommitted') then
      raise exception using errcode = 'active_sql_transaction',
        message = 'relay.take_rows: expected isolation level read committed, got ' || current_setting('transaction_isolation');
    end if;

    -- 2. Read which messages are in claims.
    with claims as materialized (
      select c.token, c.ids from relay.open_claims(server, since, older_xids) c where c.sink = sink collate "C"
    )
    select array(select c.token from claims c),
           array(select id from (select unnest(c.ids) as id from claims c) claimed where id > least(after, returned_after)),
           (select s.shards = 0 from relay.shards_if_running(sink) s),
           stop_if_prioritized and exists (select from relay.first_prioritized(sink))
      into v_known, v_claimed, v_is_running, v_has_turns;
    exit when v_has_turns or v_is_running is not true;

    -- 3. Lock the rows of free messages. The planner assumes that an unnested array has few elements. So it builds a hash table of the
    -- claimed ids for `not in`, however many they are.
    v_ctids := '{}';
    if chosen is not null then
      v_ctids := array(
        select o.ctid
          from unnest(chosen) as wanted (ctid)
         cross join lateral (select r.ctid from relay.outbox r
                              where r.ctid = wanted.ctid and case when r.run_at is null then r.sink = sink and r.shard = 0 end
                                and r.id not in (select unnest(v_claimed))
                                for update skip locked) o
         limit max_messages);
    elsif returned_after < after then
      v_ctids := array(
        select r.ctid from relay.outbox r
         where r.sink = sink and r.shard = 0 and r.run_at is null and r.due_at is not null and r.id > returned_after and r.id <= after
           and r.id not in (select unnest(v_claimed))
         order by r.id
         limit max_messages
           for update skip locked);
    end if;
    if v_first is not null then
      v_ctids := v_ctids || array(
        select r.ctid from relay.outbox r
         where r.sink = sink and r.shard = 0 and r.run_at is null and r.id >= v_first and r.id not in (select unnest(v_claimed))
         order by r.id
         limit max_messages - cardinality(v_ctids)
           for update skip locked);
    end if;
    exit when v_ctids = '{}';

    -- 4. Drop the locked rows that another worker has claimed since step 2. That worker held their row locks until its claim was visible.
    -- This statement has a newer snapshot than our locks, so it sees every such claim.
    select array_agg(free.ctid), array_agg(free.id), array_agg(free.weight), sum(free.weight)
      into v_ctids, v_ids, v_weights, v_bytes
      from unnest(v_ctids) as locked (ctid)
     cross join lateral (
           select o.ctid, o.id, relay.weight_of(o.key, o.payload, o.body, o.headers, o.deaths, without_data) as weight
             from relay.outbox o
            where o.ctid = locked.ctid
           offset 0) free
     where free.id not in (select unnest(c.ids) from relay.open_claims(server, since, older_xids) c
                            where c.sink = sink collate "C" and c.token <> all (v_known))
       and (select s.shards = 0 from relay.shards_if_running(sink) s);
    continue when v_ids is null;

    -- 5. Cut the batch, claim it, and return it.
    if v_bytes > max_bytes then
      v_length := relay.cut_by_size(v_weights, max_bytes);
      v_ctids := v_ctids[1 : v_length];
      v_ids := v_ids[1 : v_length];
    end if;
    insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)
    values (token, sink, worker, v_at, clock_timestamp() + make_interval(secs => lease_seconds), v_ids);
    return query select * from relay.read_batch(sink, v_ctids, v_weights[1] > max_bytes, without_data, false, false);
    exit;
  end loop;
  v_last.facts := json_build_object('settled', settled, 'at', date_part('epoch', v_at), 'has_turns', v_has_turns is true,
                                    'seconds', date_part('epoch', clock_timestamp() - v_at),
                                    'server', date_part('epoch', pg_postmaster_start_time()),
                                    'last_id', coalesce(pg_sequence_last_value('relay.outbox_id_seq'), 0));
  return next v_last;
end
$$;
comment on function relay.take_rows is 'Claim messages of an unordered sink, and return them.';

create or replace function relay.take_shards(
  -- These are as for relay.take_rows.
  token uuid, sink text, worker text, lease_seconds float8, max_messages integer, max_bytes bigint, without_data boolean,
  stop_if_prioritized boolean, server timestamptz, since bigint, older_xids bigint[], returned_after bigint,
  stuck_since bigint,                       -- The bound of relay.first_stuck_keys.
  watermarks bigint[],                      -- For each shard, the id after which it is read.
  watermarks_of float8,                     -- Watermarks are valid only on the server with this start time (epoch seconds).
  -- The usual claim:
  max_shards integer default null,
  skip_shards smallint[] default '{}',
  shared_claims uuid[] default '{}',        -- The shards of these claims count as free. What is in them is skipped:
  skip_keys jsonb default null,             -- their keys, given as the keys of a JSON object,
  skip_ids bigint[] default null,           -- and their messages without a key.
  -- A claim of given shards, which may repeat:
  only_shards smallint[] default null,
  max_ids bigint[] default null,            -- For each shard, the highest id to read.
  max_id_by_key jsonb default null,         -- Take only these keys, by their hash, each up to its id.
  only_max_ids boolean default false,       -- Take only the messages `max_ids`, and stop at the first unavailable message.
  settled json default null
) returns setof relay.claimed_message
language plpgsql
set search_path = pg_catalog, pg_temp set enable_seqscan = off set enable_bitmapscan = off set enable_sort = off set jit = off
set extra_float_digits = 1 set plan_cache_mode = force_generic_plan set work_mem = '64MB'
as $$
#variable_conflict use_variable
declare
  v_at constant timestamptz := clock_timestamp();
  v_server constant float8 := date_part('epoch', pg_postmaster_start_time());
  v_last_id bigint;
  v_free smallint[] := only_shards;
  v_has_turns boolean;
  v_next integer := 1;
  v_locked smallint[];
  v_each integer;
  v_has_switch boolean;
  v_last relay.claimed_message;
begin
  if current_setting('transaction_read_only')::boolean then
    raise exception using errcode = 'read_only_sql_transaction', message = 'cannot claim messages in a read-only transaction';
  end if;
  -- This must be the first lock: see lock_outbox in database/migrate.sql.
  lock table relay.claims in row exclusive mode;
  v_last_id := coalesce(pg_sequence_last_value('relay.outbox_id_seq'), 0);
  if watermarks_of <> v_server or v_last_id < any (watermarks) then
    watermarks := '{}';
  end if;

  -- 1. List the free shards that have messages, the oldest first. In a steady flow, most calls find none.
  if settled ->> 'ended' = 'false' then
    v_free := null;
  elsif only_shards is null then
    with returned (after) as materialized (select r.id from relay.returned_after(sink, server, since, older_xids, returned_after) r)
    select array_agg(ready.shard order by ready.id) into v_free
      from (select slice.shard,
                   least((select o.id from relay.outbox o
                           where o.sink = sink and o.shard = slice.shard and o.run_at is null
                             and o.id > coalesce(watermarks[slice.shard + 1], 0)
                             and (skip_keys is null or not coalesce(skip_keys ? o.key, o.id = any(skip_ids)))
                           order by o.id
                           limit 1),
                         case when (table returned) < watermarks[slice.shard + 1]
                              then (select o.id from relay.outbox o
                                     where o.sink = sink and o.shard = slice.shard and o.run_at is null and o.due_at is not null
                                       and o.id > (table returned)
                                       and (skip_keys is null or not coalesce(skip_keys ? o.key, o.id = any(skip_ids)))
                                     order by o.id
                                     limit 1) end) as id
              from generate_series(0, (select s.shards - 1 from relay.shards_if_running(sink) s)) as slice (shard)
             where slice.shard <> all (skip_shards)
               and slice.shard <> all (array(select unnest(c.shards) from relay.open_claims(server, since, older_xids) c
                                              where c.sink = sink collate "C" and c.token <> all (shared_claims)))
            offset 0) ready
     where ready.id is not null;
  end if;
  if v_free is not null and stop_if_prioritized then
    v_has_turns := exists (select from relay.first_prioritized(sink));
  end if;

  -- The following steps are repeated with further shards if other workers took all these first.
  while v_next <= cardinality(v_free) and v_has_turns is not true loop
    if current_setting('transaction_isolation') not in ('read committed', 'read uncommitted') then
      raise exception using errcode = 'active_sql_transaction',
        message = 'relay.take_shards: expected isolation level read committed, got ' || current_setting('transaction_isolation');
    end if;

    -- 2. Lock shards. Skip any shard that another worker is claiming, so that there is no deadlock.
    v_locked := '{}';
    while v_next <= cardinality(v_free) and cardinality(v_locked) is distinct from max_shards loop
      if pg_try_advisory_xact_lock(hashtext('relay shard of ' || sink), v_free[v_next]) then
        v_locked := v_locked || v_free[v_next];
      elsif only_shards is not null then
        -- A null stands for the skipped shard, so that the positions in `v_locked` still match those in `max_ids`.
        v_locked := v_locked || null::smallint;
      end if;
      v_next := v_next + 1;
    end loop;
    exit when v_locked = '{}';
    v_each := case when only_max_ids then 1 when only_shards is not null then max_messages
                   else max_messages / cardinality(v_locked) + 1 end;

    -- 3. Read, claim and return their first messages. Another worker holds a shard's lock until its claim is visible, and this
    -- snapshot is younger than our lock. So a shard that is in no claim by now is ours, and what its last owner delivered is gone.
    -- It must be one statement: the rows are not locked, and the same snapshot must show how far a stuck key may be sent.
    return query
    with returned (after) as materialized (
      select r.id from relay.returned_after(sink, server, since, older_xids, returned_after) r
    ), stuck (has_keys) as materialized (
      select exists (select from relay.first_stuck_keys(sink, server, stuck_since, older_xids))
    ), oldest as materialized (
      select o.ctid, o.id, slice.shard, relay.weight_of(o.key, o.payload, o.body, o.headers, o.deaths, without_data) as weight,
             -- A message beyond the send limit of its stuck key must wait. It is in the result, so that the relay parks it, but its id is
             -- not stored in the claim. `Row.must_wait` repeats this comparison.
             case when o.key is not null and (table stuck) then (select o.id > k.id from relay.send_limit(sink, o.key) k) end as must_wait
        from (select given.shard, coalesce(max_ids[given.nth], 9223372036854775807) as max_id,
                     case when only_max_ids then max_ids[given.nth] - 1 else coalesce(watermarks[given.shard + 1], 0) end as watermark
                from unnest(v_locked) with ordinality as given (shard, nth)
               where given.shard < (select s.shards from relay.shards_if_running(sink) s)
                 and given.shard <> all (array(select unnest(c.shards) from relay.open_claims(server, since, older_xids) c
                                                where c.sink = sink collate "C" and c.token <> all (shared_claims)))
              offset 0) slice
       cross join lateral (
             (select r.ctid, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                from relay.outbox r
               where r.sink = sink and r.shard = slice.shard and r.run_at is null and r.due_at is not null
                 and r.id > (table returned) and r.id <= least(slice.watermark, slice.max_id)
                 and not only_max_ids and (table returned) < slice.watermark
                 and (skip_keys is null or not coalesce(skip_keys ? r.key, r.id = any(skip_ids)))
                 and (max_id_by_key is null or r.id <= (max_id_by_key ->> relay.hash_of(r.key, r.message_id)::text)::bigint)
               order by r.id
               limit v_each)
             union all
             (select r.ctid, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                from relay.outbox r
               where r.sink = sink and r.shard = slice.shard and r.run_at is null and r.id > slice.watermark and r.id <= slice.max_id
                 and (skip_keys is null or not coalesce(skip_keys ? r.key, r.id = any(skip_ids)))
                 and (max_id_by_key is null or r.id <= (max_id_by_key ->> relay.hash_of(r.key, r.message_id)::text)::bigint)
               order by r.id
               limit v_each)
             order by id
             limit v_each) o
       limit max_messages
    ), batch as materialized (
      select kept.shard, array_agg(kept.ctid) as ctids, array_agg(kept.id) filter (where kept.must_wait is not true) as ids,
             bool_or(kept.weight > max_bytes) as is_unread
        from (select * from oldest
               limit (select least(case when sum(f.weight) > max_bytes then relay.cut_by_size(array_agg(f.weight), max_bytes) end,
                                   case when only_max_ids then relay.common_length(array_agg(f.id), max_ids) end)
                        from oldest f)) kept
       group by kept.shard
    ), claim as (
      insert into relay.claims (token, sink, shards, counts, worker, claimed_at, locked_until, ids)
      select token, sink, array_agg(b.shard), array_agg(coalesce(cardinality(b.ids), 0)), worker, v_at,
             clock_timestamp() + make_interval(secs => lease_seconds), array(select unnest(part.ids) from batch part)
        from batch b
      having count(*) > 0
    )
    select m.*
      from (select array(select unnest(b.ctids) from batch b) as ctids, (select b.is_unread from batch b limit 1) as is_unread,
                   (table stuck) as has_stuck_keys
            offset 0) taken
     cross join lateral relay.read_batch(sink, taken.ctids, taken.is_unread, without_data, true, taken.has_stuck_keys) m;
    if found then
      -- A hand-over of keys to this sink (a sink switch) commits with the change of the routes, and so before any message that the new
      -- routes send here. This snapshot is newer than the claimed messages, so it cannot miss their hand-over.
      v_has_switch := exists (select from relay.handovers h where h.new_sink = sink);
      exit;
    end if;
  end loop;
  v_last.facts := json_build_object('settled', settled, 'at', date_part('epoch', v_at), 'has_turns', v_has_turns is true,
                                    'server', v_server, 'last_id', v_last_id, 'each', v_each, 'has_switch', v_has_switch);
  return next v_last;
end
$$;
comment on function relay.take_shards is 'Claim shards of an ordered sink, and return their first messages.';

-- This fires the trigger that compiles the routes.
update relay.routes set kind = kind where false;

-- End of the generated part.

-- COMMENT needs a table lock that blocks neither writers nor relays, but conflicts with a running vacuum. A description is not worth
-- delaying or failing an upgrade, so a table whose lock is not free keeps its old descriptions.
do $descriptions$
declare
  v_table text;
  v_commands text;
begin
  for v_table, v_commands in
    select d.table_name,
           string_agg(case when d.column_name is null then format('comment on table relay.%I is %L', d.table_name, d.description)
                           else format('comment on column relay.%I.%I is %L', d.table_name, d.column_name, d.description) end, '; ')
      from (values
      ('outbox', null, 'Pending messages, with one row per message and sink. A row is deleted when its message is delivered.'),
      ('outbox', 'sink', 'The sink that delivers the message. If omitted, the routes choose it. "unrouted" means that no route matched.'),
      ('outbox', 'shard', 'The shard of the message, or 0 in an unordered sink. Set by the trigger.'),
      ('outbox', 'kind', 'The type of the message, such as order.created or SendReceipt.'),
      ('outbox', 'headers', 'A JSON object with metadata for the consumer.'),
      ('outbox', 'run_at', 'The earliest time to send the message. Null means now, and infinity means that the relay has parked it.'),
      ('outbox', 'due_at',
       'When the message became due, for example after a delay or a requeue. Null if it has been due since its insert.'),
      ('outbox', 'attempts', 'The number of failed attempts. Outages of the broker do not count.'),
      ('outbox', 'max_attempts', 'The number of attempts after which the message is dead. If null, the setting of its sink applies.'),
      ('outbox', 'dedupe_key', 'Deduplication key. By default, a sink has at most one pending message with this value. See on_duplicate.'),
      ('outbox', 'prior_tokens', 'The tokens of earlier claims whose outcome is unknown. If set, the broker may already have the message.'),
      ('outbox', 'last_error', 'The latest error, or other reason why the message was not delivered.'),
      ('outbox', 'past_errors', 'Earlier errors, oldest first. Both retries and requeues from relay.dead add entries.'),
      ('outbox', 'deaths',
       'The number of relay or sink crashes while this message was claimed, including expired leases. Null means none.'),
      ('outbox', 'native', 'The original row of a job that a cut-over has moved, so that a rollback can restore it.'),
      ('outbox', 'expires_at', 'After this time, the message is moved to relay.dead as expired instead of being sent.'),
      ('outbox', 'on_duplicate', 'How the message is merged with pending messages that have its dedupe_key: keep, replace or debounce.'),
      ('outbox', 'max_wait', 'The longest time after created_at for which a debounce can postpone the message.'),
      ('outbox', 'copies', 'The number of sinks to which the message was written. Null means one.'),
      ('outbox', 'hold', 'The id of the hold (relay.holds) for which the message is parked.'),
      ('outbox', 'fair_group',
       'A hash of the fairness group, computed by the trigger from relay.sinks.fair_by. Null if there is no group.'),
      ('outbox', 'failed_attempts',
       'The latest twenty failed attempts, oldest first. An entry without "failure" had the same error as the next entry.'),
      ('outbox', 'error_texts', 'Tracebacks that include exception messages, if the sink allows them. Restrict access as for the payload.'),
      ('stuck_keys', 'retry_at', 'When the next parked message is released. Null if the key is blocked until an operator releases it.'),
      ('stuck_keys', 'since', 'When the key became stuck.'),
      ('stuck_keys', 'key_digest', 'The SHA-256 of the key. The primary key uses it, because the key itself may be too long to index.'),
      ('claims', null, 'The claimed batches and their leases. Each batch is one row, so renewing a lease is one small update.'),
      ('claims', 'token', 'The unique id of the claim. A worker needs it to renew or settle the claim.'),
      ('claims', 'shards', 'The claimed shards of an ordered sink, or null for an unordered sink.'),
      ('claims', 'worker', 'The worker that holds the claim: its host, process id, a random id of the relay, and its thread.'),
      ('claims', 'claimed_at', 'When the claim was made.'),
      ('claims', 'locked_until', 'When the lease expires, unless it is renewed.'),
      ('claims', 'ids', 'The ids of the claimed messages, grouped by shard. No other worker may send them.'),
      ('holds', 'id', 'The id of the hold.'),
      ('holds', 'role', 'The database role that created the hold.'),
      ('holds', 'since', 'When the hold was created.'),
      ('routes', 'kind_like', 'The column kind, converted to a LIKE pattern.'),
      ('sinks', null, 'The configured sinks, written by "relay apply".'),
      ('sinks', 'shards', 'The number of shards. 0 means that the sink is unordered, and all its messages are in shard 0.'),
      ('sinks', 'max_attempts', 'The default for messages that do not set max_attempts.'),
      ('sinks', 'hand_over',
       'How many seconds early a scheduled message may be sent to a broker that delays it. If null, the relay waits.'),
      ('sinks', 'paused_at', 'When the sink was paused, or null if it is not paused.'),
      ('sinks', 'history', 'The minimum time for which delivered messages are kept. Null if the sink keeps no history.'),
      ('actions', 'chosen', 'The filter, restricted so that it excludes anything that was added after the count.'),
      ('actions', 'outcome', 'The number of items processed so far, by outcome.'),
      ('arrived', 'found_at', 'When a relay found that the broker already had the message.'),
      ('audit', 'os_user', 'The operating system user, as reported by the client.'),
      ('audit', 'host', 'The host name, as reported by the client.'),
      ('cutover_log', 'person', 'The operating system user and host, as reported by the client.'),
      ('cutover_log', 'details', 'The numbers of due native jobs and pending messages at the time of the step.'),
      ('cutovers', null, 'The rollout state of each cut-over. An adoption without a row here moves all its jobs.'),
      ('cutovers', 'ledger', 'An id that distinguishes this database from others that share a broker. It is the same in all rows.'),
      ('cutovers', 'inserts', 'The number of inserts into the native table at the last check, from the server statistics.'),
      ('cutovers', 'inserted_at', 'When a check last found new inserts into the native table.'),
      ('dead', null, 'Messages that have failed permanently or expired. They stay until an operator requeues or discards them.'),
      ('dead', 'attempts', 'The number of failed attempts.'),
      ('dead', 'error', 'The final error.'),
      ('dead', 'past_errors', 'Earlier errors, oldest first, as in relay.outbox.'),
      ('dead', 'died_at', 'When the message was moved to this table.'),
      ('delayed_jobs', null, 'Jobs that a head start has delayed, until a relay restores their original time.'),
      ('delayed_jobs', 'delayed',
       'The value that the trigger wrote to the delayed column. If that column has changed since, this row is ignored.'),
      ('destinations', 'reason', 'The latest error from the broker.'),
      ('destinations', 'retry_at',
       'When the next probe is due. Null for the only destination of a sink, which the circuit breaker probes instead.'),
      ('destinations', 'failures',
       'The number of consecutive failed probes. 0 means that the destination works, and its messages are being unparked.'),
      ('figures', 'worker', 'The relay that collected this reading, and that normally collects the next.'),
      ('figures_minutes', null, 'The first reading of each minute in the last 24 hours. Minutes without a reading have no row.'),
      ('figures_minutes', 'sink', 'The sink, or * for the total of all sinks.'),
      ('figures_minutes', 'failed', 'Messages per second that were retried, held or moved to relay.dead in the previous minute.'),
      ('figures_tallies', 'told_at', 'When the relay reported these counters.'),
      ('handovers', 'old_kinds', 'The LIKE patterns of the routes that lost the buckets.'),
      ('handovers', 'new_kinds', 'The LIKE patterns of the routes that gained the buckets.'),
      ('handovers', 'reason', 'The value of relay.stuck_keys.reason for keys that wait for this hand-over.'),
      ('handovers', 'buckets', 'The buckets that are still waiting.'),
      ('handovers', 'unsent', 'The waiting buckets for which the old sink may still have messages. The others wait for its consumers.'),
      ('handovers', 'next_id', 'The next message id in the range that is reserved for relay.store_failure. Null if no range is reserved.'),
      ('head_starts', 'share',
       'The percentage of jobs that get a head start. A reduction takes effect only after the last time in "ends".'),
      ('head_starts', 'ends',
       'The end times of head starts, latest first. New jobs are delayed until the latest. Relays treat jobs with these times as due.'),
      ('history_batches', null, 'Delivered messages, with one row per settled batch. The view relay.history has one row per message.'),
      ('history_batches', 'failures', 'The attempts, errors and prior tokens of messages that had failed before, keyed by id.'),
      ('relays', 'worker', 'The name of the relay: its host, process id, and a random id that changes with each start.'),
      ('relays', 'seen_at', 'When the relay last refreshed this row.'),
      ('relays', 'idle_until', 'Until when the idle relay wants notifications from writers. Null while it is busy and polls.'),
      ('relays', 'circuits', 'The sinks whose circuit breaker is open, as a map from name to reason.'),
      ('relays', 'backend_pid',
       'The backend that refreshes this row. The relay counts as gone when that backend ends. Null behind a pooler.'),
      ('moves', null, 'Batches of jobs that a cut-over has moved to the outbox, and of messages that were withdrawn again.'),
      ('moves', 'ids', 'The ids of the messages in relay.outbox.'),
      ('moves', 'native_ids', 'The ids of the native jobs. Null if the messages were withdrawn and will not be sent.'),
      ('native_sessions', 'address', 'The client address. Empty for a local connection, or if the relay may not see the address.'),
      ('native_sessions', 'writes', 'Whether the session was seen writing to the native table.'),
      ('own_changes', null,
       'Counters of the rows that relays have updated or deleted in adopted tables. Sum all slots to get the total of a table.'),
      ('paces', 'sink', 'The name of the sink.'),
      ('paces', 'taken', 'The total number of messages that the limits have allowed so far.'),
      ('paces', 'rate', 'The configured messages per second, according to the relay that sent last.'),
      ('paces', 'tokens_at', 'When tokens was last computed. The bucket refills from this time on.'),
      ('paces', 'consumed', 'How many of the taken messages are known to be consumed. The rest may be in flight or waiting in the broker.'),
      ('paces', 'state',
       'The state of the window: "read" limits by depth, "blind" is open after prolonged read failures, and all others are closed.'),
      ('paces', 'shares',
       'The state of the scheduler for priority and fairness: the current turn, and the credit of each priority and group.'),
      ('replays', null, 'The runs of "relay replay". Progress is saved in the same transaction that writes the messages.'),
      ('replays', 'id', 'The value of the header relay.replay in the replayed messages.'),
      ('replays', 'last_batch', 'The last history batch to replay. Null if the replay seeds a new sink, and ends by adding its routes.'),
      ('rewinds', 'noticed_at', 'When the relay noticed the loss.'),
      ('rewinds', 'kept_until', 'Commits up to this time have survived. Null if the database went back to before the relay started.'),
      ('withdrawn', null, 'Messages of stuck keys that were cancelled or rescheduled. A relay reads these rows to release the keys.'),
      ('withdrawn', 'nth', 'The order in which the rows were added.'),
      ('withdrawn', 'id', 'The id of the message in relay.outbox.')
      ) d (table_name, column_name, description)
     group by d.table_name
  loop
    begin
      execute format('lock table only relay.%I in share update exclusive mode nowait', v_table);
      execute v_commands;
    exception when lock_not_available then
      null;
    end;
  end loop;
end
$descriptions$;
