-- The record of message ids with which a consumer skips duplicates.

-- Digests are spread evenly, so the rows that follow one are a random sample. An index on expires_at would be read from its
-- start by every call, through all the deleted rows that an old snapshot or the caller's own transaction keeps there.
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

-- It runs as the owner, so that a consumer can record ids but neither list nor delete them.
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
