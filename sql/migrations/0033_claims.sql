-- Claim and settle as functions, so that one call settles a batch and claims the next: one round trip, and one flush of the WAL.
-- Each statement in them takes a new snapshot. They run as the caller, and bring the planner settings that a pooler would drop.
-- Their JSON has times as floats, which need all their digits.

create type relay.claimed_message as (
  place tid, id bigint, kind text, key text, payload json, body bytea, headers jsonb, message_id uuid, attempt integer,
  created_at timestamptz, prior_tokens uuid[], max_attempts integer, deaths smallint, unread bigint, destination text, hold bigint,
  expired boolean, scheduled_for timestamptz, shard smallint, send_limit bigint, facts json);
comment on type relay.claimed_message is 'A message of a new claim. The last row of a result is no message, and has only "facts".';

create function relay.size_of(key text, payload json, body bytea, headers jsonb, stored boolean) returns bigint
language sql stable parallel safe
return case when stored then coalesce(octet_length(body), pg_column_size(payload))::bigint + coalesce(pg_column_size(headers), 0)
            else coalesce(octet_length(body), case when pg_column_compression(payload) is null then pg_column_size(payload)
                                                   else octet_length(payload::text) end)::bigint
                 + coalesce(octet_length(headers::text), 0) end
       + coalesce(octet_length(key), 0);
comment on function relay.size_of is 'The bytes of a message. With "stored", as it is stored: that needs no decompression.';

create function relay.read_claimed(sink text, places tid[], unread bigint, ordered boolean) returns setof relay.claimed_message
language sql stable
begin atomic
  -- Each message is compared with the holds in force. From 100 holds on, relay.hold_of looks it up by index instead.
  with holds as materialized (
    select h.id, relay.like_of(h.kind) as kind_like, h.key, h.header, h.header_values
      from relay.holds h
     where h.until > statement_timestamp() and coalesce(h.sink, read_claimed.sink) = read_claimed.sink
     limit 100
  )
  select o.ctid, o.id, case when unread is null then o.kind end, case when unread is null then o.key end,
         case when unread is null then o.payload end, case when unread is null then o.body end,
         case when unread is null then o.headers end,
         o.message_id, case when o.attempts > 0 then least(o.attempts, 2147483646) + 1 end, o.created_at, o.prior_tokens,
         o.max_attempts, o.deaths, unread, o.destination,
         case when not exists (table holds) then null
              when (select count(*) = 100 from holds) then relay.hold_of(read_claimed.sink, o.kind, o.key, o.headers)
              else (select h.id from holds h
                     where relay.matches(o.kind, o.key, o.headers, h.kind_like, h.key, h.header, h.header_values)
                     limit 1) end,
         case when o.expires_at <= statement_timestamp() then true end,
         case when o.due_at > o.created_at and o.last_error is null then o.due_at end,
         case when ordered then o.shard end,
         case when ordered and o.key is not null and exists (select from relay.stuck_keys k where k.sink = read_claimed.sink)
              then (select k.upto from relay.stuck_keys k
                     where k.sink = read_claimed.sink and k.key_hash = relay.hash_of(o.key, null) and k.key = o.key) end,
         null::json
    from relay.outbox o
   where o.ctid = any(places);
end;
comment on function relay.read_claimed is 'The messages at these ctids. With "unread", which is their size, their data is left out.';

create function relay.has_turns(sink text) returns boolean
language plpgsql stable set search_path = pg_catalog, pg_temp
as $$
begin
  return (select true from relay.outbox t
           where t.run_at is null and (t.priority <> 'normal' or t.fair_group is not null) and t.sink collate "C" = $1
           order by coalesce(t.priority, 'normal') collate "C"
           limit 1) is not null;
end
$$;
comment on function relay.has_turns is 'Whether a ready message of the sink has a priority or a group.';

-- `places` are the ctids that the delivered messages had at the claim. Bit n of `bits` is set if the id `lowest` + n is among
-- them: a list of ids would double the cost of the delete. `ids` lists them all the same, in the order of their ctids, if there are
-- no bits, or for the history. `destinations` and `positions` have a line for each.
create function relay.settle_delivered(token uuid, places tid[], lowest bigint, bits bytea, ids bigint[], bytes bigint,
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
  -- The database decides on the history, so that a relay with an older configuration leaves no gap.
  delete from relay.claims c where c.token = token
  returning c.sink, c.worker, c.claimed_at, c.shards, c.counts, c.ids,
            (select s.history is not null from relay.sinks s where s.name = c.sink) as has_history
    into v_claim;
  if not found then
    return '{"ended": false}';
  end if;
  v_needs_history := coalesce(v_claim.has_history, false);
  -- The first pass trusts the ctids. If rows have moved, as by VACUUM FULL, a second one finds and locks them by id.
  while places <> '{}' loop
    if v_needs_history then
      -- Only a row that was never updated still names the transaction that wrote it.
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
      -- A condition on id outside the CASE would tempt the planner to use an index.
      delete from relay.outbox o
       where o.ctid = any(places)
         and case when v_is_locked then true
                  when o.id >= lowest and o.id - lowest < v_bits and o.sink = v_claim.sink and o.run_at is null
                  then get_bit(bits, o.id - lowest) = 1 end;
      get diagnostics v_deleted = row_count;
      exit when v_is_locked or v_deleted = cardinality(places);
    end if;
    -- The shard is given because by ids alone the planner reads a whole shard once statistics are stale.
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
  -- The server's start and the time show after a failover whether this commit was lost.
  return json_build_object('ended', true, 'transaction', pg_current_xact_id()::text, 'has_history', v_claim.has_history,
                           'server', date_part('epoch', pg_postmaster_start_time()), 'at', date_part('epoch', clock_timestamp()));
end
$$;
comment on function relay.settle_delivered is
  'End a claim, and delete its delivered messages, after copying them to the history. If the claim is gone, nothing is written.';

-- Both claims cut the batch by size before payloads are read, but always take one message. That one comes alone and without its
-- data if it is too large, if relays died with it, or with `without_data`. Its data is read once the claim exists, so that a death of the
-- reader counts as an attempt. With `watch`, they take nothing if a message has a priority or a group. `server`, `since` and
-- `earlier` are for relay.open_claims. `settled` is the result of a settle in the same call: if its claim was gone, they take
-- nothing either.

-- It takes the oldest messages above the id `after`, or else those at the ctids `chosen`, in that order. With `with_returned`, it
-- starts earlier if a message has come back under an older id. It changes no message.
create function relay.claim_rows(token uuid, sink text, worker text, lease float8, messages integer, bytes bigint, without_data boolean,
                                 watch boolean, server timestamptz, since bigint, earlier bigint[], settled json,
                                 after bigint, with_returned boolean, chosen tid[]) returns setof relay.claimed_message
language plpgsql
set search_path = pg_catalog, pg_temp set enable_seqscan = off set enable_bitmapscan = off set enable_sort = off set jit = off
set extra_float_digits = 1 set plan_cache_mode = force_generic_plan set work_mem = '64MB'
as $$
#variable_conflict use_variable
declare
  v_has_turns constant boolean := watch and relay.has_turns(sink);
  v_at constant timestamptz := clock_timestamp();
  v_places tid[];
  v_ids bigint[];
  v_unread bigint;
  v_known uuid[];
  v_taken bigint[];
  v_last relay.claimed_message;
begin
  -- Whoever pauses the sink sees by this lock that a claim is under way, and waits for it.
  lock table relay.claims in row exclusive mode;
  if with_returned then
    after := least(after, (select o.id - 1 from relay.outbox o
                            where o.sink = sink and o.shard = 0 and o.run_at is null and o.due_at is not null
                            order by o.id
                            limit 1));
  end if;
  -- A try is repeated if other workers took all its rows first.
  for v_try in 1 .. case when v_has_turns or settled ->> 'ended' = 'false' then 0 else 10 end loop
    -- `held` has the ids of existing claims. It goes through an array, which the planner takes for small and so hashes.
    with claims as materialized (
      select c.token, c.ids from relay.open_claims(server, since, earlier) c where c.sink = sink collate "C"
    ), held as materialized (
      select array(select id from (select unnest(c.ids) as id from claims c) claimed where id > after) as ids
    )
    select array_agg(counted.place), array_agg(counted.id), max(counted.size) filter (where counted.weights > bytes),
           array(select c.token from claims c)
      into v_places, v_ids, v_unread, v_known
      from (select sized.*, row_number() over first_to_this as nth,
                   sum(case when sized.is_alone then 'infinity' else sized.size::float8 end) over first_to_this as weights
              from (select f.ctid as place, f.id, relay.size_of(f.key, f.payload, f.body, f.headers, without_data) as size,
                           without_data or f.deaths >= 2 as is_alone
                      from (select *
                              from (select r.ctid, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                                      from relay.outbox r
                                     where chosen is null and r.sink = sink and r.shard = 0 and r.run_at is null and r.id > after
                                       and r.id not in (select unnest(held.ids) from held)
                                     order by r.id
                                     limit messages
                                       for update of r skip locked) oldest
                             union all
                            select in_turn.*
                              from unnest(chosen) as wanted (place)
                             cross join lateral (
                                   select r.ctid, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                                     from relay.outbox r
                                    where r.ctid = wanted.place and case when r.run_at is null then r.sink = sink and r.shard = 0 end
                                      and r.id not in (select unnest(held.ids) from held)
                                      for update of r skip locked) in_turn) f
                     where (select s.paused_at is null and s.shards = 0 and not s.resharding from relay.sinks s where s.name = sink)
                     limit messages) sized
            window first_to_this as (rows unbounded preceding)) counted
     where counted.nth = 1 or counted.weights <= bytes;
    exit when v_ids is null;
    -- A concurrent claim holds the same row locks. So once they are ours, a new snapshot shows what was claimed meanwhile.
    v_taken := relay.claimed_since(sink, v_known, server, since, earlier);
    if v_taken <> '{}' then
      select array_agg(locked.place), array_agg(locked.id) into v_places, v_ids
        from unnest(v_places, v_ids) as locked (place, id)
       where locked.id not in (select unnest(v_taken));
      continue when v_ids is null;
    end if;
    insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)
    values (token, sink, worker, v_at, clock_timestamp() + make_interval(secs => lease), v_ids);
    return query select * from relay.read_claimed(sink, v_places, v_unread, false);
    exit;
  end loop;
  v_last.facts := json_build_object('settled', settled, 'at', date_part('epoch', v_at), 'has_turns', v_has_turns,
                                    'seconds', date_part('epoch', clock_timestamp() - v_at));
  return next v_last;
end
$$;
comment on function relay.claim_rows is 'Claim messages of an unordered sink, and return them.';

-- It takes up to `wanted` free shards `besides` some, the oldest first, and an equal part of each. A shard is read above its
-- watermark, which counts only on the server that started at `watermarks_of`, in seconds since 1970. Messages that came back under
-- an old id lie below it, and come first. Neighbours in the heap belong to different shards, so a little of many shards costs
-- fewer pages than much of one.
-- With `shards`, it takes only these, each up to its id in `uptos`. `key_uptos` limits that to some keys, by their hash, each up to
-- its id. Without it, each of `uptos` is one message, and the claim ends before the first that is not to be had.
create function relay.claim_shards(token uuid, sink text, worker text, lease float8, messages integer, bytes bigint, without_data boolean,
                                   watch boolean, server timestamptz, since bigint, earlier bigint[], settled json,
                                   watermarks bigint[], watermarks_of float8, wanted integer, besides smallint[],
                                   shards smallint[], uptos bigint[], key_uptos jsonb) returns setof relay.claimed_message
language plpgsql
set search_path = pg_catalog, pg_temp set enable_seqscan = off set enable_bitmapscan = off set enable_sort = off set jit = off
set extra_float_digits = 1 set plan_cache_mode = force_generic_plan set work_mem = '64MB'
as $$
#variable_conflict use_variable
declare
  v_server constant float8 := date_part('epoch', pg_postmaster_start_time());
  v_last_id constant bigint := coalesce(pg_sequence_last_value('relay.outbox_id_seq'), 0);
  v_has_turns constant boolean := watch and relay.has_turns(sink);
  v_by_id constant boolean := uptos is not null and key_uptos is null;
  v_at timestamptz := clock_timestamp();
  v_free smallint[] := shards;
  v_locked smallint[];
  v_next integer := 1;
  v_each integer;
  v_has_switch boolean;
  v_last relay.claimed_message;
begin
  if current_setting('transaction_isolation') not in ('read committed', 'read uncommitted') then
    raise exception using errcode = 'active_sql_transaction',
      message = 'relay.claim_shards: expected isolation level read committed, got ' || current_setting('transaction_isolation');
  end if;
  if watermarks_of <> v_server or v_last_id < any (watermarks) then
    watermarks := '{}';
  end if;
  if v_has_turns or settled ->> 'ended' = 'false' then
    v_free := null;
  elsif shards is null then
    select array_agg(ready.shard order by ready.id) into v_free
      from (select slice.shard,
                   least((select o.id from relay.outbox o
                           where o.sink = sink and o.shard = slice.shard and o.run_at is null
                             and o.id > coalesce(watermarks[slice.shard + 1], 0)
                           order by o.id
                           limit 1),
                         case when exists (select from relay.outbox o where o.sink = sink and o.run_at is null and o.due_at is not null)
                              then (select o.id from relay.outbox o
                                     where o.sink = sink and o.shard = slice.shard and o.run_at is null and o.due_at is not null
                                     order by o.id
                                     limit 1) end) as id
              from generate_series(0, (select s.shards - 1 from relay.sinks s
                                        where s.name = sink and s.paused_at is null and not s.resharding)) as slice (shard)
             where slice.shard <> all (besides || array(select unnest(c.shards) from relay.open_claims(server, since, earlier) c
                                                         where c.sink = sink collate "C"))
            offset 0) ready
     where ready.id is not null;
  end if;

  -- The read is repeated with further shards if other workers took all these first.
  while v_next <= cardinality(v_free) loop
    -- A shard that another worker is claiming is skipped, so there is no deadlock.
    v_locked := '{}';
    while v_next <= cardinality(v_free) and (shards is not null or cardinality(v_locked) < wanted) loop
      if pg_try_advisory_xact_lock(hashtext('relay shard of ' || sink), v_free[v_next]) then
        v_locked := v_locked || v_free[v_next];
      elsif shards is not null then
        v_locked := v_locked || (-1)::smallint;  -- It keeps its place, as `uptos` does.
      end if;
      v_next := v_next + 1;
    end loop;
    exit when v_locked = '{}';
    v_each := case when v_by_id then 1 when shards is not null then messages else messages / cardinality(v_locked) + 1 end;
    -- Another worker holds a shard's lock until its claim is visible, and this statement's snapshot is younger than our lock. So a
    -- shard that is in no claim by now is ours, and the messages that its last owner delivered are gone. That one snapshot also
    -- shows how far a stuck key may be sent. A message beyond that is returned, to be parked, but is not part of the claim.
    return query
    with picked as materialized (
      select counted.shard, array_agg(counted.place) as places,
             array_agg(counted.id) filter (where counted.must_wait is not true) as ids,
             max(counted.size) filter (where counted.weights > bytes) as unread
        from (select sized.*, row_number() over first_to_this as nth,
                     sum(case when sized.is_alone then 'infinity' else sized.size::float8 end) over first_to_this as weights
                from (select o.ctid as place, o.id, slice.shard, slice.nth as slice,
                             relay.size_of(o.key, o.payload, o.body, o.headers, without_data) as size,
                             without_data or o.deaths >= 2 as is_alone,
                             case when o.key is not null and exists (select from relay.stuck_keys k where k.sink = sink)
                                  then (select o.id > k.upto from relay.stuck_keys k
                                         where k.sink = sink and k.key_hash = relay.hash_of(o.key, null) and k.key = o.key)
                             end as must_wait
                        from (select given.*, coalesce(uptos[given.nth], 9223372036854775807) as upto,
                                     case when v_by_id then uptos[given.nth] - 1
                                          else coalesce(watermarks[given.shard + 1], 0) end as watermark
                                from unnest(v_locked) with ordinality as given (shard, nth)
                               where given.shard < (select s.shards from relay.sinks s
                                                     where s.name = sink and s.paused_at is null and not s.resharding)
                                 and given.shard <> all (array(
                                       select unnest(c.shards) from relay.open_claims(server, since, earlier) c
                                        where c.sink = sink collate "C"))
                              offset 0) slice
                       cross join lateral (
                             (select r.ctid, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                                from relay.outbox r
                               where r.sink = sink and r.shard = slice.shard and r.run_at is null and r.due_at is not null
                                 and r.id <= least(slice.watermark, slice.upto) and not v_by_id
                                 and (key_uptos is null or r.id <= (key_uptos ->> relay.hash_of(r.key, r.message_id)::text)::bigint)
                               order by r.id
                               limit v_each)
                             union all
                             (select r.ctid, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                                from relay.outbox r
                               where r.sink = sink and r.shard = slice.shard and r.run_at is null
                                 and r.id > slice.watermark and r.id <= slice.upto
                                 and (key_uptos is null or r.id <= (key_uptos ->> relay.hash_of(r.key, r.message_id)::text)::bigint)
                               order by r.id
                               limit v_each)
                             order by id
                             limit v_each) o
                       limit messages) sized
              window first_to_this as (rows unbounded preceding)) counted
       where (counted.nth = 1 or counted.weights <= bytes) and (not v_by_id or counted.nth = counted.slice)
       group by counted.shard
    ), claim as (
      insert into relay.claims (token, sink, shards, counts, worker, claimed_at, locked_until, ids)
      select token, sink, array_agg(p.shard), array_agg(coalesce(cardinality(p.ids), 0)), worker, v_at,
             clock_timestamp() + make_interval(secs => lease), array(select unnest(q.ids) from picked q)
        from picked p
      having count(*) > 0
    )
    select m.*
      from (select array(select unnest(p.places) from picked p) as places, (select max(p.unread) from picked p) as unread
            offset 0) taken
     cross join lateral relay.read_claimed(sink, taken.places, taken.unread, true) m;
    if found then
      -- This snapshot is younger than the messages, and they are younger than their routes, so it cannot miss a sink switch.
      v_has_switch := exists (select from relay.handovers h where h.new_sink = sink);
      exit;
    end if;
  end loop;
  v_last.facts := json_build_object('settled', settled, 'at', date_part('epoch', v_at), 'has_turns', v_has_turns,
                                    'server', v_server, 'last_id', v_last_id, 'each', v_each, 'has_switch', v_has_switch);
  return next v_last;
end
$$;
comment on function relay.claim_shards is 'Claim shards of an ordered sink, and return their first messages.';

revoke all on function relay.size_of, relay.read_claimed, relay.has_turns, relay.settle_delivered, relay.claim_rows,
                       relay.claim_shards from public;

-- A role that claims with grants of its own keeps claiming.
do $$
declare
  v_role text;
begin
  for v_role in
    select g.grantee::regrole::text from pg_proc p cross join aclexplode(p.proacl) g
     where p.oid = 'relay.claimed_since'::regproc and g.grantee not in (0, p.proowner)
  loop
    execute 'grant execute on function relay.size_of, relay.read_claimed, relay.has_turns, relay.settle_delivered,'
            ' relay.claim_rows, relay.claim_shards to ' || v_role;
  end loop;
end
$$;
