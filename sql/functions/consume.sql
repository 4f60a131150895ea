-- Functions for the consumers of a broker. They record message ids to detect duplicates, and store failed messages for a retry.

-- Digests are evenly distributed, so the rows after any digest form a random sample. An index on expires_at would be slower: every call
-- would scan the dead entries that an old snapshot, or the caller's own transaction, keeps at the start of that index.
create or replace function relay.prune_processed(after uuid, sample_size integer) returns void
language plpgsql set search_path = pg_catalog, pg_temp set enable_seqscan = off set enable_sort = off set jit = off
as $$
declare
  v_expired constant uuid[] := array(
    select sample.digest
      from (select p.digest, p.expires_at from relay.processed_messages p
             where p.digest > after order by p.digest limit sample_size) sample
     where sample.expires_at <= clock_timestamp());
begin
  if v_expired <> '{}' then
    delete from relay.processed_messages
     where digest = any(array(select p.digest from relay.processed_messages p
                               where p.digest = any(v_expired) and p.expires_at <= clock_timestamp()
                                 for update skip locked));
  end if;
end
$$;
comment on function relay.prune_processed is 'Delete the expired rows among the sample_size rows that follow a digest. Never waits.';

-- This function runs as the owner, so that a consumer can record ids but cannot list or delete them.
create or replace function relay.first_delivery(consumer text, message_id text, retention interval) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $$
declare
  v_problem constant text := case
    when coalesce(length(consumer), 0) not between 1 and 255
    then format('consumer: expected a name of 1 to 255 characters, got %s', coalesce(length(consumer)::text, 'null'))
    when coalesce(length(message_id), 0) not between 1 and 1024
    then format('message_id: expected 1 to 1024 characters, got %s', coalesce(length(message_id)::text, 'null'))
    when retention is null or retention <= '0' or retention > '36525 days'
    then format('retention: expected more than 0 and at most 36525 days, got %s', coalesce(retention::text, 'null'))
  end;
  v_hash bytea;
  v_digest uuid;
begin
  if v_problem is not null then
    raise exception using errcode = 'invalid_parameter_value', message = v_problem;
  end if;
  v_hash := sha256(convert_to(consumer, 'UTF8') || decode('00', 'hex') || convert_to(message_id, 'UTF8'));
  v_digest := encode(substr(v_hash, 1, 16), 'hex');
  -- This waits for an open transaction that has recorded the same id.
  insert into relay.processed_messages (digest, processed_at, expires_at, consumer, message_id)
  values (v_digest, clock_timestamp(), clock_timestamp() + retention, $1, $2)
  on conflict do nothing;
  if not found then
    return false;
  end if;
  -- Four rows are checked for each new one, so under a steady load about a quarter of the table is expired.
  if current_setting('transaction_isolation') like 'read %' then
    perform relay.prune_processed(v_digest, 4);
  elsif get_byte(v_hash, 16) < 4 then
    -- At the stricter levels pruning can conflict with other consumers. So one call in 64 prunes, and gives up on a conflict.
    begin
      perform relay.prune_processed(v_digest, 256);
    exception
      when serialization_failure then
        null;
    end;
  end if;
  return true;
end
$$;
comment on function relay.first_delivery(text, text, interval) is
  'Record a message id for a consumer in the caller''s transaction, for at least the retention. False: it is a duplicate.';

create or replace function relay.first_delivery(consumer text, message_id text) returns boolean
language sql
return relay.first_delivery(consumer, message_id, interval '30 days');
comment on function relay.first_delivery(text, text) is
  'Record a message id for a consumer in the caller''s transaction, for at least 30 days. False: it is a duplicate.';

-- A failure's dedupe_key is `consumed:KEY_HASH:from:SOURCE:GROUP:DIGEST`. So the index outbox_dedupe finds a redelivery, and also all
-- failures of a key, and writers pay for no further index. The hash has 20 digits, which sort alike in every collation.
create or replace function relay.failure_prefix(key text) returns text
language sql immutable parallel safe
return 'consumed:' || lpad(coalesce(relay.hash_of(key, null) & 9223372036854775807, 0)::text, 20, '0') || ':';
comment on function relay.failure_prefix is 'The beginning of the dedupe_key of the messages that relay.store_failure stores for a key.';

create or replace function relay.is_key_waiting(sink text, key text) returns boolean
language plpgsql stable security definer
set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
#variable_conflict use_column
declare
  v_prefix constant text := relay.failure_prefix($2);
begin
  return exists (select from relay.outbox o
                  where o.sink = $1 and o.dedupe_key between v_prefix || 'a' and v_prefix || 'z' and o.key = $2)
      or exists (select from relay.stuck_keys k
                  where k.sink = $1 and k.key_hash = relay.hash_of($2, null) and k.key = $2 and k.retry_at is null);
end
$$;
comment on function relay.is_key_waiting is
  'Whether a key is blocked, or has a message from relay.store_failure in the outbox. Its next message must then be stored too.';

-- During a hand-over, a message in the old sink's broker precedes all messages that follow the new routes. If that message fails and is
-- stored, it needs a lower id than they have. So a hand-over that waits for consumers reserves a range of ids below its own id. Writers are
-- locked out while this trigger runs.
create or replace function relay.reserve_ids() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $$
begin
  if exists (select from relay.sinks s where s.name = new.old_sink and s.awaits_consumers) then
    new.next_id := nextval('relay.outbox_id_seq');
    new.id := setval('relay.outbox_id_seq', new.next_id + 100000000);
    new.reason := regexp_replace(new.reason, '[0-9]+$', new.id::text);
  end if;
  return new;
end
$$;
comment on function relay.reserve_ids is 'Reserves ids for the failures that consumers of the old sink store during a hand-over.';

-- Stores a consumer's failed message in the outbox of `sink`.
--
-- - `source` is the sink that wrote the message to the broker, and `consumer_group` is the group that read it.
-- - `error` says why the first attempt failed. It is null if the message was not tried, for example because its key is waiting.
-- - If `counted` is false, the failure does not count as an attempt.
-- - A message that is `rejected`, or has no attempts left, goes to relay.dead. If `blocks` is true, it also blocks its key, unless it is a
--   schedule's tick.
-- - A `suspect` may have crashed its consumers, so a relay runs it in isolation.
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
    if v_is_ordered and blocks and (headers ? 'relay.tick') is not true then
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

create or replace function relay.store_failure(sink text, source text, consumer_group text, message_id uuid, kind text, error text,
                                    payload json default null, body bytea default null, key text default null,
                                    headers jsonb default null, created_at timestamptz default null,
                                    retry_after interval default '1 second', counted boolean default true,
                                    rejected boolean default false, blocks boolean default false, suspect boolean default false,
                                    max_attempts integer default null) returns text
language sql security definer set search_path = pg_catalog, pg_temp
return relay.store_job_failure(sink, source, consumer_group, message_id, kind, error, payload, body, key, headers, created_at,
                               retry_after, counted, rejected, blocks, suspect, max_attempts, null, null);
comment on function relay.store_failure is
  'Store a message that a consumer could not handle, for one sink. Returns stored, dead or duplicate. Acknowledge it after the commit.';
