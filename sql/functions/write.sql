-- The functions with which applications write messages.

-- A role may have the INSERT privilege on only some columns. So this function and relay.enqueue insert into newer columns only if the
-- caller supplies a value for them.
create or replace function relay.publish(kind text, payload json, key text default null, headers jsonb default null,
                                         message_id uuid default null, sink text default null,
                                         expires_at timestamptz default null)
returns uuid
language plpgsql set search_path = pg_catalog, pg_temp
as $$
#variable_conflict use_column
declare
  v_message_id constant uuid := coalesce($5, gen_random_uuid());
begin
  if $7 is null then
    insert into relay.outbox (kind, payload, key, headers, message_id, sink) values ($1, $2, $3, $4, v_message_id, $6);
  else
    insert into relay.outbox (kind, payload, key, headers, message_id, sink, expires_at)
    values ($1, $2, $3, $4, v_message_id, $6, $7);
  end if;
  return v_message_id;
end
$$;
comment on function relay.publish is 'Write an event in the caller''s transaction, and return its message_id.';

-- ON CONFLICT slows down an insert, so the first branch omits it for plain jobs.
create or replace function relay.enqueue(kind text, args json, run_at timestamptz default null, max_attempts integer default null,
                                         dedupe_key text default null, headers jsonb default null, key text default null,
                                         sink text default null, expires_at timestamptz default null,
                                         on_duplicate text default null, max_wait interval default null) returns uuid
language plpgsql set search_path = pg_catalog, pg_temp
as $$
#variable_conflict use_column
declare
  v_message_id constant uuid := overlay(gen_random_uuid()::text placing '40b5' from 15);  -- See jobs.sql.
begin
  if num_nonnulls($5, $9, $10, $11) = 0 then
    insert into relay.outbox (kind, payload, run_at, max_attempts, headers, key, sink, message_id)
    values ($1, $2, $3, $4, $6, $7, $8, v_message_id);
  elsif num_nonnulls($9, $10, $11) = 0 then
    insert into relay.outbox (kind, payload, run_at, max_attempts, dedupe_key, headers, key, sink, message_id)
    values ($1, $2, $3, $4, $5, $6, $7, $8, v_message_id)
    on conflict do nothing;
  else
    insert into relay.outbox (kind, payload, run_at, max_attempts, dedupe_key, headers, key, sink, expires_at, on_duplicate,
                              max_wait, message_id)
    values ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, v_message_id)
    on conflict do nothing;
  end if;
  return case when found then v_message_id end;
end
$$;
comment on function relay.enqueue is
  'Write a job in the caller''s transaction. Returns its message_id, or null if a waiting job of its kind has its dedupe_key.';

-- The variants with a priority have their own names, because an overload would make "grant execute on function relay.publish" ambiguous.
create or replace function relay.publish_with_priority(kind text, payload json, priority text, key text default null,
                                            headers jsonb default null, message_id uuid default null, sink text default null,
                                            expires_at timestamptz default null)
returns uuid
language plpgsql set search_path = pg_catalog, pg_temp
as $$
#variable_conflict use_column
declare
  v_message_id constant uuid := coalesce($6, gen_random_uuid());
begin
  insert into relay.outbox (kind, payload, priority, key, headers, message_id, sink, expires_at)
  values ($1, $2, $3, $4, $5, v_message_id, $7, $8);
  return v_message_id;
end
$$;
comment on function relay.publish_with_priority is 'As relay.publish, with the priority as its third argument.';

create or replace function relay.enqueue_with_priority(kind text, args json, priority text, run_at timestamptz default null,
                                            max_attempts integer default null, dedupe_key text default null,
                                            headers jsonb default null, key text default null, sink text default null,
                                            expires_at timestamptz default null, on_duplicate text default null,
                                            max_wait interval default null)
returns uuid
language plpgsql set search_path = pg_catalog, pg_temp
as $$
#variable_conflict use_column
declare
  v_message_id constant uuid := overlay(gen_random_uuid()::text placing '40b5' from 15);  -- See jobs.sql.
begin
  insert into relay.outbox (kind, payload, priority, run_at, max_attempts, dedupe_key, headers, key, sink, expires_at,
                            on_duplicate, max_wait, message_id)
  values ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, v_message_id)
  on conflict do nothing;
  return case when found then v_message_id end;
end
$$;
comment on function relay.enqueue_with_priority is 'As relay.enqueue, with the priority as its third argument.';

create or replace function relay.is_unattended() returns boolean
language sql security definer
set search_path = pg_catalog, pg_temp set jit = off
as $$
  select case when exists (select from relay.live_relays) then false
              else exists (select from relay.outbox where run_at is null) or exists (select from relay.outbox where run_at <= now()) end
$$;
comment on function relay.is_unattended() is 'True if a message is due and no relay runs.';
