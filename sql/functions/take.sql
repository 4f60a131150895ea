-- The functions that claim messages: relay.take_rows for an unordered sink, and relay.take_shards for an ordered one. Their helper
-- functions come first.
--
-- A claim is one row of relay.claims, and changes no message, except for duplicates (see dedupe.sql). Each statement of a function takes a
-- new snapshot, so one call can settle a batch and claim the next. The functions run with the caller's privileges. They set their own
-- planner settings, because a pooler would drop the settings of a session.
--
-- The result has the messages, and then one row that has only the JSON column `facts`. The times in it are floats, so the functions set
-- extra_float_digits to keep them from being rounded.
--
-- In a steady flow, most of the cost of a statement is to initialize the nodes of its plan, including those that never run. So work that
-- few sinks need is in a separate branch or function. The helpers with `begin atomic` cost no call, because the planner inlines them.

create or replace function relay.shards_if_running(sink text) returns table (shards integer)
language sql stable
begin atomic
  select s.shards from relay.sinks s where s.name = shards_if_running.sink and s.paused_at is null and not s.resharding;
end;
comment on function relay.shards_if_running is 'The number of shards of a sink, 0 if it is unordered; no row while it is paused or resharded.';

create or replace function relay.first_prioritized(sink text) returns table (id bigint)
language sql stable
begin atomic
  select o.id from relay.outbox o
   where o.run_at is null and (o.priority <> 'normal' or o.fair_group is not null) and o.sink collate "C" = first_prioritized.sink
   order by coalesce(o.priority, 'normal') collate "C"  -- This leaves the planner no other index.
   limit 1;
end;
comment on function relay.first_prioritized is 'One ready message of the sink that has a priority or a group; no row if none has.';

-- A batch is cut by size before any payload is read. A message is claimed alone and without its data if it is larger than a batch, or if it
-- was in at least two claims that ended in a crash (`deaths`). The relay reads the data once the claim exists, so that a crash during that
-- read counts as an attempt.
create or replace function relay.weight_of(key text, payload json, body bytea, headers jsonb, deaths integer, without_data boolean)
returns float8
language sql stable parallel safe
return case when without_data or deaths >= 2 then 'infinity' else relay.size_of(key, payload, body, headers, false)::float8 end;
comment on function relay.weight_of is
  'The bytes that a message counts towards the size of its batch, or infinity if it must be claimed alone.';

create or replace function relay.cut_by_size(weights float8[], max_bytes bigint) returns integer
language sql immutable parallel safe
return (select greatest(count(*), 1)
          from (select sum(weight) over (rows unbounded preceding) as total from unnest(weights) as weight) so_far
         where so_far.total <= max_bytes);
comment on function relay.cut_by_size is 'How many of the first messages with these weights make a batch; at least one.';

create or replace function relay.common_length(ids bigint[], other_ids bigint[]) returns integer
language sql immutable parallel safe
return (select min(pair.nth) - 1
          from unnest(ids, other_ids) with ordinality as pair (id, other_id, nth)
         where pair.id is distinct from pair.other_id);
comment on function relay.common_length is 'The number of ids before two lists first differ; null if they are equal.';

-- Each message is compared with the holds in force. From 100 holds on, relay.hold_of looks it up by index instead.
create or replace function relay.holds_of(sink text, ctids tid[]) returns jsonb
language plpgsql stable set search_path = pg_catalog, pg_temp
as $$
#variable_conflict use_variable
begin
  return (
    with holds as materialized (
      select h.id, relay.like_of(h.kind) as kind_like, h.key, h.header, h.header_values
        from relay.holds h
       where h.until > statement_timestamp() and coalesce(h.sink, sink) = sink
       limit 100
    )
    select jsonb_object_agg(message.id, message.hold)
      from (select o.id, case when (select count(*) = 100 from holds) then relay.hold_of(sink, o.kind, o.key, o.headers)
                              else (select h.id from holds h
                                     where relay.matches(o.kind, o.key, o.headers, h.kind_like, h.key, h.header, h.header_values)
                                     limit 1) end as hold
              from relay.outbox o
             where o.ctid = any(ctids)
            offset 0) message
     where message.hold is not null);
end
$$;
comment on function relay.holds_of is 'A JSON object that maps the id of each held message at these ctids to the id of a matching hold.';

create or replace function relay.send_limit(sink text, key text) returns table (id bigint)
language sql stable
begin atomic
  select k.upto from relay.stuck_keys k
   where k.sink = send_limit.sink and k.key_hash = relay.hash_of(send_limit.key, null) and k.key = send_limit.key;
end;
comment on function relay.send_limit is 'The id up to which a stuck key may be sent; no row if the key is not stuck.';

-- With `is_unread`, the messages come with their size in place of their data. If `without_data` is also set, that is the stored size, which
-- is known without decompressing the payload.
create or replace function relay.read_batch(sink text, ctids tid[], is_unread boolean, without_data boolean, is_ordered boolean,
                                            has_stuck_keys boolean) returns setof relay.claimed_message
language sql stable
begin atomic
  select o.ctid, o.id, case when not is_unread then o.kind end, case when not is_unread then o.key end,
         case when not is_unread then o.payload end, case when not is_unread then o.body end, case when not is_unread then o.headers end,
         o.message_id, case when o.attempts > 0 then least(o.attempts, 2147483646) + 1 end, o.created_at, o.prior_tokens,
         o.max_attempts, o.deaths, case when is_unread then relay.size_of(o.key, o.payload, o.body, o.headers, without_data) end,
         o.destination,
         ((select relay.holds_of(read_batch.sink, ctids) from relay.holds h
            where h.until > statement_timestamp() and coalesce(h.sink, read_batch.sink) = read_batch.sink
            limit 1) ->> o.id::text)::bigint,
         -- Read the clock once, and as late as possible, because the statement may have waited for a lock.
         case when o.expires_at <= (select clock_timestamp()) then true end,
         case when o.due_at > o.created_at and o.last_error is null then o.due_at end,
         case when is_ordered then o.shard end,
         case when has_stuck_keys and o.key is not null then (select k.id from relay.send_limit(read_batch.sink, o.key) k) end,
         -- A message's `facts` are its expiry in seconds since 1970. A further column would break the relays of older releases.
         case when o.expires_at < '9999-01-01 00:00+00' then to_json(extract(epoch from o.expires_at)) end
    from relay.outbox o
   where o.ctid = any(ctids);
end;
comment on function relay.read_batch is 'The messages at these ctids, as a claim returns them.';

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
  -- This must be the first lock: see lock_tables in database/migrate.sql.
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
                                and (r.dedupe_key is null or relay.may_claim(sink, r.dedupe_key, r.id))
                                for update skip locked) o
         limit max_messages);
    elsif returned_after < after then
      v_ctids := array(
        select r.ctid from relay.outbox r
         where r.sink = sink and r.shard = 0 and r.run_at is null and r.due_at is not null and r.id > returned_after and r.id <= after
           and r.id not in (select unnest(v_claimed))
           and (r.dedupe_key is null or relay.may_claim(sink, r.dedupe_key, r.id))
         order by r.id
         limit max_messages
           for update skip locked);
    end if;
    if v_first is not null then
      v_ctids := v_ctids || array(
        select r.ctid from relay.outbox r
         where r.sink = sink and r.shard = 0 and r.run_at is null and r.id >= v_first and r.id not in (select unnest(v_claimed))
           and (r.dedupe_key is null or relay.may_claim(sink, r.dedupe_key, r.id))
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

-- A claim usually takes the free shards with the oldest messages, and equally many messages from each. Adjacent heap rows belong to
-- different shards, so this reads fewer pages than a full batch from one shard. Each shard is read above its watermark. Returned messages
-- (see claim_support.sql) lie below the watermark, and come first. A claim from before the sink became ordered has no shards,
-- and its messages are in shard 0.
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
  skip_ids bigint[] default null,           -- and their messages without a key. A subquery hashes these, which `= any` does not.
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
  -- This must be the first lock: see lock_tables in database/migrate.sql.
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
                             and (skip_keys is null or not coalesce(skip_keys ? o.key, o.id in (select unnest(skip_ids))))
                           order by o.id
                           limit 1),
                         case when (table returned) < watermarks[slice.shard + 1]
                              then (select o.id from relay.outbox o
                                     where o.sink = sink and o.shard = slice.shard and o.run_at is null and o.due_at is not null
                                       and o.id > (table returned)
                                       and (skip_keys is null or not coalesce(skip_keys ? o.key, o.id in (select unnest(skip_ids))))
                                     order by o.id
                                     limit 1) end) as id
              from generate_series(0, (select s.shards - 1 from relay.shards_if_running(sink) s)) as slice (shard)
             where slice.shard <> all (skip_shards)
               and slice.shard <> all (array(select unnest(coalesce(c.shards, '{0}')) from relay.open_claims(server, since, older_xids) c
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
    -- Whoever changes a message without a key holds only its row lock (see relay.unclaimed). A row whose xmax is 0 has none.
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
                 and given.shard <> all (array(select unnest(coalesce(c.shards, '{0}')) from relay.open_claims(server, since, older_xids) c
                                                where c.sink = sink collate "C" and c.token <> all (shared_claims)))
              offset 0) slice
       cross join lateral (
             (select r.ctid, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                from relay.outbox r
               where r.sink = sink and r.shard = slice.shard and r.run_at is null and r.due_at is not null
                 and r.id > (table returned) and r.id <= least(slice.watermark, slice.max_id)
                 and not only_max_ids and (table returned) < slice.watermark
                 and (skip_keys is null or not coalesce(skip_keys ? r.key, r.id in (select unnest(skip_ids))))
                 and (max_id_by_key is null or r.id <= (max_id_by_key ->> relay.hash_of(r.key, r.message_id)::text)::bigint)
                 and case when r.xmax <> 0 and r.key is null
                           and r.ctid is distinct from (select l.ctid from relay.outbox l where l.ctid = r.ctid for update skip locked)
                          then set_config('relay.has_skipped', 'on', true) is null
                          else r.dedupe_key is null or relay.may_claim(sink, r.dedupe_key, r.id) end
               order by r.id
               limit v_each)
             union all
             (select r.ctid, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                from relay.outbox r
               where r.sink = sink and r.shard = slice.shard and r.run_at is null and r.id > slice.watermark and r.id <= slice.max_id
                 and (skip_keys is null or not coalesce(skip_keys ? r.key, r.id in (select unnest(skip_ids))))
                 and (max_id_by_key is null or r.id <= (max_id_by_key ->> relay.hash_of(r.key, r.message_id)::text)::bigint)
                 and case when r.xmax <> 0 and r.key is null
                           and r.ctid is distinct from (select l.ctid from relay.outbox l where l.ctid = r.ctid for update skip locked)
                          then set_config('relay.has_skipped', 'on', true) is null
                          else r.dedupe_key is null or relay.may_claim(sink, r.dedupe_key, r.id) end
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
       -- Waiting messages get an entry of their own, with the count 0. That tells other workers that the claim has keys.
       group by kept.shard, kept.must_wait is true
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
                                    'server', v_server, 'last_id', v_last_id, 'each', v_each, 'has_switch', v_has_switch,
                                    'has_skipped', current_setting('relay.has_skipped', true) is not distinct from 'on');
  return next v_last;
end
$$;
comment on function relay.take_shards is 'Claim shards of an ordered sink, and return their first messages.';
