-- A message that waits can still be changed: cancelled, rescheduled, replaced, put on hold, or left to expire.
--
-- One rule makes that safe: lock the row, then ask relay.unclaimed. What it returns is in no claim, and enters none before
-- the transaction ends. In turn relays never wait for a row that they have not claimed, so an open transaction stops no relay.

alter table relay.outbox
  add column expires_at timestamptz,
  add column on_duplicate text,
  add column max_wait interval,
  add column copies smallint,
  add column hold bigint;
comment on column relay.outbox.expires_at is 'From this time on it is not sent, and goes to relay.dead as expired.';
comment on column relay.outbox.on_duplicate is 'keep, replace or debounce: what becomes of waiting messages with its dedupe_key.';
comment on column relay.outbox.max_wait is 'With debounce: how long after created_at it is due at the latest.';
comment on column relay.outbox.copies is 'To how many sinks it was written; null = to one.';
comment on column relay.outbox.hold is 'The hold (relay.holds) that it waits for; run_at is infinity.';
comment on column relay.outbox.dedupe_key is 'At most one live message a sink has it, unless on_duplicate says otherwise.';

-- If the broker may have a message, only a claim can find that out. So it expires when it is claimed.
create index outbox_expiring on relay.outbox (expires_at) where expires_at is not null and prior_tokens is null;
create index outbox_on_hold on relay.outbox (hold, id) where hold is not null;
-- A message with on_duplicate is always inserted, also beside one that is being sent. Its writer waits for no other writer.
drop index relay.outbox_dedupe;
create unique index outbox_dedupe on relay.outbox (sink, dedupe_key, (case when on_duplicate is null then 0 else id end))
 where dedupe_key is not null;

alter table relay.dead add column expires_at timestamptz, add column copies smallint,
                       add column expired boolean not null default false;
comment on column relay.dead.copies is 'As in relay.outbox.';
comment on column relay.dead.expires_at is 'As in relay.outbox.';
comment on column relay.dead.expired is 'True: it was given up because expires_at had passed.';
create index dead_expired on relay.dead (sink) where expired;


-- A claim finds the messages that a hold matches, and its settle parks them. So releasing is always safe: the next claim
-- asks again.
create table relay.holds (
  id            bigint generated always as identity primary key,
  sink          text,
  kind          text,
  key           text,
  header        text,
  header_values jsonb[],
  reason        text not null,
  role          text not null default session_user,
  since         timestamptz not null default clock_timestamp(),
  until         timestamptz not null default 'infinity',
  check ((header is null) = (header_values is null))
);
create index holds_by_end on relay.holds (until);
comment on table relay.holds is 'Messages that an operator has stopped. All conditions of a row must match; null matches all.';
comment on column relay.holds.id is 'Its number.';
comment on column relay.holds.sink is 'Sink of the messages.';
comment on column relay.holds.kind is 'Pattern: * stands for any run of characters, ? for one.';
comment on column relay.holds.key is 'Ordering key.';
comment on column relay.holds.header is 'Name of a header.';
comment on column relay.holds.header_values is 'The header has one of these values.';
comment on column relay.holds.reason is 'Why, in the words of the operator.';
comment on column relay.holds.role is 'Who made it.';
comment on column relay.holds.since is 'Since when.';
comment on column relay.holds.until is 'When it ends. Relays then release its messages, and delete this row.';

alter table relay.stuck_keys add column hold bigint;
comment on column relay.stuck_keys.hold is 'The hold that its first waiting message waits for.';
create index stuck_keys_on_hold on relay.stuck_keys (hold) where hold is not null;

create function relay.like_of(pattern text) returns text
language sql immutable parallel safe
return replace(replace(replace(replace(replace(pattern, E'\\', E'\\\\'), '%', E'\\%'), '_', E'\\_'), '*', '%'), '?', '_');
comment on function relay.like_of is 'A pattern of kinds in the words of LIKE.';

-- Headers are compared as jsonb: the text of a hostile value can be longer than the server allows.
create function relay.matches(kind text, key text, headers jsonb,
                              kind_like text, wanted_key text, header text, header_values jsonb[]) returns boolean
language sql immutable parallel safe
return (kind_like is null or kind like kind_like)
   and (wanted_key is null or key = wanted_key)
   and (header is null or headers -> header = any(header_values));
comment on function relay.matches is 'Whether a message fits a filter; null or false if it does not.';


-- A stuck key may wait for the very message that is cancelled. An update of relay.stuck_keys would make a settle wait for the
-- writer's transaction, so the writer leaves a note, and a relay does the update.
create table relay.withdrawn (
  nth      bigint generated always as identity primary key,
  sink     text not null,
  key_hash bigint not null,
  id       bigint not null
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
comment on table relay.withdrawn is 'Messages that have left the line of a stuck key, until a relay has let the key go on.';
comment on column relay.withdrawn.nth is 'Order of the notes.';
comment on column relay.withdrawn.sink is 'As in relay.stuck_keys.';
comment on column relay.withdrawn.key_hash is 'As in relay.stuck_keys.';
comment on column relay.withdrawn.id is 'Of the message.';

create function relay.withdraw(places tid[]) returns void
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
create function relay.unclaimed(places tid[], wait boolean) returns tid[]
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

create function relay.is_claimed(sink text, id bigint) returns boolean
language sql stable
return exists (select from relay.claims c where c.sink = is_claimed.sink and is_claimed.id = any(c.ids));
comment on function relay.is_claimed is 'A look without locks: the answer can be out of date at once.';

-- The header relay.at is a time that the broker would have waited for. Headers that are too deep to be sent stay as they are:
-- to build them again can exceed the server's stack, and fail all other rows too.
create function relay.set_run_at(places tid[], at timestamptz) returns void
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


-- For applications. Both functions change all live messages with a dedupe_key, or none.
create function relay.lock_all(dedupe_key text, sink text) returns tid[]
language plpgsql set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
#variable_conflict use_column
declare
  v_live cursor for
    select live.place
      from unnest(case when $2 is null then array(select name from relay.sinks order by name) || 'unrouted'::text
                       else array[$2] end) as named (sink)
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

create function relay.cancel(dedupe_key text, sink text default null) returns boolean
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

create function relay.reschedule(dedupe_key text, run_at timestamptz, sink text default null) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $$
declare
  v_places tid[];
begin
  if $2 = 'infinity' then
    raise exception using errcode = 'check_violation',
      message = 'run_at: expected a point in time or null, got infinity: such a message would never be sent';
  end if;
  v_places := relay.lock_all($1, $3);
  perform relay.set_run_at(v_places, $2);
  return v_places is not null;
end
$$;
comment on function relay.reschedule is 'As relay.cancel, but gives them another run_at; null = now.';


-- on_duplicate. Ids alone do not tell which write is older: a replacement can have the id of the message that it replaced.
create function relay.may_merge(live relay.outbox, written relay.outbox) returns boolean
language sql stable
return live.prior_tokens is null and live.created_at <= written.created_at
   and case written.on_duplicate
         when 'keep' then live.expires_at is null or coalesce(live.expires_at >= written.expires_at, false)
         -- One that is due has waited long enough.
         when 'debounce' then coalesce(live.run_at < 'infinity', false)
         else true
       end
   and (live.run_at is not null or not relay.is_claimed(live.sink, live.id));
comment on function relay.may_merge is 'Whether on_duplicate of a new message applies to a live one with its dedupe_key.';

-- Duplicates are merged when the writer commits: its locks last a moment, and whatever survives is claimed after
-- that commit. A message that is claimed, locked or perhaps at the broker stays, and the new one is delivered too.
create function relay.coalesce_duplicates() returns trigger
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
     where o.sink = new.sink and o.dedupe_key = new.dedupe_key and o.id < new.id and relay.may_merge(o, new)
       for update skip locked);
  if v_old = '{}' then
    return null;
  end if;
  if cardinality(relay.unclaimed(v_old, false)) < cardinality(v_old) then
    raise no_data_found;
  end if;
  if new.on_duplicate = 'keep' then
    v_old := array[v_new];
  else
    -- Without order the new message takes the place of the old: else, under a backlog, a busy key would never reach the front.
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
             destination = null, native = null
        from relay.outbox n
       where o.ctid = v_first and n.ctid = v_new;
      v_old := array_replace(v_old, v_first, v_new);
    end if;
  end if;
  perform relay.withdraw(v_old);
  delete from relay.outbox where ctid = any(v_old);
  return null;
exception
  -- As in relay.lock_all. After "set constraints immediate" the commit can be far away.
  when no_data_found then
    return null;
end
$$;

create constraint trigger coalesce_duplicates after insert on relay.outbox deferrable initially deferred
  for each row when (new.on_duplicate is not null) execute function relay.coalesce_duplicates();

-- Not check constraints: every insert would pay for those.
create function relay.check_on_duplicate(written relay.outbox) returns void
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


-- As in 0003_rights.sql, with expires_at and on_duplicate. The rows that it inserts itself have "copies"; what is routed again
-- has due_at.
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
begin
  if (new.on_duplicate is not null or new.max_wait is not null) and new.due_at is null and new.copies is null then
    perform relay.check_on_duplicate(new);
  end if;
  -- Sink by sink: of a join the planner may make a walk through the whole index.
  foreach v_sink in array v_named loop
    if cardinality(array_positions(v_named, v_sink)) > 1 then
      raise exception using errcode = 'check_violation',
        message = format('sink: expected each sink once, got %L', left(new.sink, 100));
    end if;
    if new.dedupe_key is not null and new.on_duplicate is null and v_level <> 'serializable' then
      -- A plain insert of a duplicate does nothing, as "on conflict do nothing" would.
      continue when exists (select from relay.outbox o where o.sink = v_sink and o.dedupe_key = new.dedupe_key);
    elsif new.on_duplicate = 'keep' and new.due_at is null and new.copies is null and v_level like 'read %' then
      -- The writer is told "duplicate". The row is inserted all the same: the other one may be claimed before the commit.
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
                              created_at, expires_at, on_duplicate, max_wait, copies)
    values (v_sink, new.kind, new.key, new.payload, new.body, new.headers, new.message_id, new.run_at, new.max_attempts,
            new.dedupe_key, new.created_at, new.expires_at, new.on_duplicate, new.max_wait, new.copies)
    on conflict do nothing;
  end loop;
  if v_sinks = '{}' and new.sink <> '' then
    return null;
  end if;
  if new.sink <> v_sinks[1] then
    new.sink := v_sinks[1];
    select coalesce(abs((relay.hash_of(new.key, new.message_id) >> 32) % nullif(s.shards, 0)), 0), s.strict
      into new.shard, v_strict
      from relay.sinks s where s.name = new.sink;
    new.shard := coalesce(new.shard, 0);
    if v_strict and new.key is not null and new.due_at is null then
      perform pg_advisory_xact_lock(relay.hash_of(new.key, null));
      new.id := nextval('relay.outbox_id_seq');
    end if;
  end if;
  if new.on_duplicate = 'debounce' and new.run_at is not null then
    -- The wait began with the first of the messages that this one replaces.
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
create or replace trigger route_2_special before insert on relay.outbox
  for each row when (new.dedupe_key is not null or new.run_at is not null or new.sink like '%,%'
                     or new.on_duplicate is not null or new.max_wait is not null)
  execute function relay.route_special();


drop function relay.publish(text, json, text, jsonb, uuid, text);
create function relay.publish(kind text, payload json, key text default null, headers jsonb default null,
                              message_id uuid default null, sink text default null, expires_at timestamptz default null)
returns uuid
language plpgsql set search_path = pg_catalog, pg_temp
as $$
#variable_conflict use_column
declare
  v_message_id constant uuid := coalesce($5, gen_random_uuid());
begin
  insert into relay.outbox (kind, payload, key, headers, message_id, sink, expires_at)
  values ($1, $2, $3, $4, v_message_id, $6, $7);
  return v_message_id;
end
$$;
comment on function relay.publish is 'Write an event in the caller''s transaction; answers its message_id.';

drop function relay.enqueue(text, json, timestamptz, integer, text, jsonb, text, text);
create function relay.enqueue(kind text, args json, run_at timestamptz default null, max_attempts integer default null,
                              dedupe_key text default null, headers jsonb default null, key text default null,
                              sink text default null, expires_at timestamptz default null, on_duplicate text default null,
                              max_wait interval default null)
returns uuid
language plpgsql set search_path = pg_catalog, pg_temp
as $$
#variable_conflict use_column
declare
  v_message_id constant uuid := gen_random_uuid();
  v_rows bigint;
begin
  insert into relay.outbox (kind, payload, run_at, max_attempts, dedupe_key, headers, key, sink, expires_at, on_duplicate,
                            max_wait, message_id)
  values ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, v_message_id)
  on conflict do nothing;
  get diagnostics v_rows = row_count;
  return case when v_rows > 0 then v_message_id end;
end
$$;
comment on function relay.enqueue is
  'Write a job in the caller''s transaction; answers its message_id, or null where a live message has its dedupe_key.';


create view relay.messages as
select o.ctid as place, o.id, o.sink, o.shard, o.kind, o.key, o.message_id, o.dedupe_key, o.headers,
       case when o.run_at is null
            then case when o.id in (select unnest(array(select unnest(c.ids) from relay.claims c where c.sink >= '')))
                      then 'claimed' else 'due' end
            when o.run_at < 'infinity' then case when o.last_error is null then 'later' else 'retrying' end
            when o.hold is not null or o.destination is not null
                 or (select k.hold is not null from relay.stuck_keys k
                      where k.sink = o.sink and k.key_hash = relay.hash_of(o.key, null) and k.key = o.key) then 'held'
            else 'keys'
       end as state,
       o.run_at, o.expires_at, o.attempts, o.last_error, o.created_at
  from relay.outbox o;
comment on view relay.messages is 'Live messages without their payloads, each with its state, as "relay status" names it.';

revoke execute on function relay.like_of, relay.matches, relay.withdraw, relay.unclaimed, relay.is_claimed, relay.set_run_at,
                           relay.lock_all, relay.cancel, relay.reschedule, relay.coalesce_duplicates, relay.may_merge,
                           relay.check_on_duplicate
  from public;
