-- The claim functions for relays up to schema 43. The current claim functions are in take.sql.
--
-- Released argument names cannot change. In take.sql, `watch` is called stop_if_prioritized, `besides` is skip_shards, and `uptos` is
-- max_ids.

create or replace function relay.claimed_since(sink text, known uuid[], server timestamptz, since bigint, earlier bigint[]) returns bigint[]
language plpgsql volatile set search_path = pg_catalog, pg_temp
as $$
#variable_conflict use_column
begin
  if current_setting('transaction_isolation') not in ('read committed', 'read uncommitted') then
    raise exception using errcode = 'active_sql_transaction',
      message = format('relay.claimed_since: expected isolation level read committed, got %s',
                       current_setting('transaction_isolation'));
  end if;
  return array(select unnest(c.ids) from relay.open_claims($3, $4, $5) c where c.sink = $1 collate "C" and c.token <> all($2));
end
$$;
comment on function relay.claimed_since is 'Like relay.newly_claimed, but it reads through relay.open_claims.';

create or replace function relay.read_messages(sink text, places tid[], unread bigint, ordered boolean, has_stuck_keys boolean)
returns setof relay.claimed_message
language sql stable
begin atomic
  -- Each message is compared with the holds in force. From 100 holds on, relay.hold_of looks it up by index instead.
  with holds as materialized (
    select h.id, relay.like_of(h.kind) as kind_like, h.key, h.header, h.header_values
      from relay.holds h
     where h.until > statement_timestamp() and coalesce(h.sink, read_messages.sink) = read_messages.sink
     limit 100
  )
  select o.ctid, o.id, case when unread is null then o.kind end, case when unread is null then o.key end,
         case when unread is null then o.payload end, case when unread is null then o.body end,
         case when unread is null then o.headers end,
         o.message_id, case when o.attempts > 0 then least(o.attempts, 2147483646) + 1 end, o.created_at, o.prior_tokens,
         o.max_attempts, o.deaths, unread, o.destination,
         case when not exists (table holds) then null
              when (select count(*) = 100 from holds) then relay.hold_of(read_messages.sink, o.kind, o.key, o.headers)
              else (select h.id from holds h
                     where relay.matches(o.kind, o.key, o.headers, h.kind_like, h.key, h.header, h.header_values)
                     limit 1) end,
         -- Read the clock once, and as late as possible, because the statement may have waited for a lock.
         case when o.expires_at <= (select clock_timestamp()) then true end,
         case when o.due_at > o.created_at and o.last_error is null then o.due_at end,
         case when ordered then o.shard end,
         case when has_stuck_keys and o.key is not null
              then (select k.upto from relay.stuck_keys k
                     where k.sink = read_messages.sink and k.key_hash = relay.hash_of(o.key, null) and k.key = o.key) end,
         null::json
    from relay.outbox o
   where o.ctid = any(places);
end;
comment on function relay.read_messages is 'The messages at these ctids. With "unread", which is their size, their data is left out.';

create or replace function relay.read_claimed(sink text, places tid[], unread bigint, ordered boolean) returns setof relay.claimed_message
language sql stable
begin atomic
  select * from relay.read_messages(sink, places, unread, ordered, ordered);
end;
comment on function relay.read_claimed is 'Like relay.read_messages, but it looks up every key of an ordered sink.';

create or replace function relay.has_turns(sink text) returns boolean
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

-- relay.claim_rows and relay.claim_shards begin with the same arguments:
--
--   token, sink, worker      the new row of relay.claims
--   lease                    its lease, in seconds
--   messages, bytes          the limits of the batch
--   without_data             take one message, and leave its data for a separate read
--   watch                    take nothing if a ready message has a priority or a group
--   server, since, earlier   the arguments of relay.open_claims
--   settled                  the result of a settle in the same call; if its claim was gone, take nothing
--
-- A released function gets no further arguments. So `settled` may be an object with that result as "settled", and with the bounds
-- "returned_after" and "stuck_since" of relay/claims/sink_bounds.py. Without them, those scans start at the beginning.
--
-- Both cut the batch by size before payloads are read, but always take one message. That message comes alone and without its data
-- if it is too large, or if relays died with it. Its data is read once the claim exists, so that a death of the reader counts as an
-- attempt.
--
-- relay.claim_rows takes the oldest messages above the id `after`, or else those at the ctids `chosen`, in that order. With
-- `with_returned`, messages that have come back under an older id go first.
create or replace function relay.claim_rows(token uuid, sink text, worker text, lease float8, messages integer, bytes bigint, without_data boolean,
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
  v_ctids tid[];
  v_ids bigint[];
  v_unread_bytes bigint;
  v_known uuid[];
  v_taken bigint[];
  v_returned_after bigint := settled ->> 'returned_after';
  v_last relay.claimed_message;
begin
  -- Whoever pauses the sink sees by this lock that a claim is under way, and waits for it.
  lock table relay.claims in row exclusive mode;
  if v_returned_after is not null then
    settled := settled -> 'settled';
  end if;
  v_returned_after := case when not with_returned then after
                           else (select r.id from relay.returned_after(sink, server, since, earlier, coalesce(v_returned_after, 0)) r) end;
  -- A try is repeated if other workers took all its rows first.
  for v_try in 1 .. case when v_has_turns or settled ->> 'ended' = 'false' then 0 else 10 end loop
    -- `in_claims` has the ids of existing claims. It goes through an array, which the planner takes for small and so hashes.
    with claims as materialized (
      select c.token, c.ids from relay.open_claims(server, since, earlier) c where c.sink = sink collate "C"
    ), in_claims as materialized (
      select array(select id from (select unnest(c.ids) as id from claims c) claimed where id > least(after, v_returned_after)) as ids
    )
    select array_agg(counted.place), array_agg(counted.id), max(counted.size) filter (where counted.weights > bytes),
           array(select c.token from claims c)
      into v_ctids, v_ids, v_unread_bytes, v_known
      from (select sized.*, row_number() over first_to_this as nth,
                   sum(case when sized.is_alone then 'infinity' else sized.size::float8 end) over first_to_this as weights
              from (select f.ctid as place, f.id, relay.size_of(f.key, f.payload, f.body, f.headers, without_data) as size,
                           without_data or f.deaths >= 2 as is_alone
                      from (select *
                              from (select r.ctid, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                                      from relay.outbox r
                                     where v_returned_after < after and r.sink = sink and r.shard = 0 and r.run_at is null
                                       and r.due_at is not null and r.id > v_returned_after and r.id <= after
                                       and r.id not in (select unnest(in_claims.ids) from in_claims)
                                     order by r.id
                                     limit messages
                                       for update of r skip locked) returned
                             union all
                            select *
                              from (select r.ctid, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                                      from relay.outbox r
                                     where chosen is null and r.sink = sink and r.shard = 0 and r.run_at is null and r.id > after
                                       and r.id not in (select unnest(in_claims.ids) from in_claims)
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
                                      and r.id not in (select unnest(in_claims.ids) from in_claims)
                                      for update of r skip locked) in_turn) f
                     where (select s.paused_at is null and s.shards = 0 and not s.resharding from relay.sinks s where s.name = sink)
                     limit messages) sized
            window first_to_this as (rows unbounded preceding)) counted
     where counted.nth = 1 or counted.weights <= bytes;
    exit when v_ids is null;
    -- A concurrent claim holds the same row locks. So once they are ours, a new snapshot shows what was claimed meanwhile.
    v_taken := relay.claimed_since(sink, v_known, server, since, earlier);
    if v_taken <> '{}' then
      select array_agg(locked.place), array_agg(locked.id) into v_ctids, v_ids
        from unnest(v_ctids, v_ids) as locked (place, id)
       where locked.id not in (select unnest(v_taken));
      continue when v_ids is null;
    end if;
    insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)
    values (token, sink, worker, v_at, clock_timestamp() + make_interval(secs => lease), v_ids);
    return query select * from relay.read_messages(sink, v_ctids, v_unread_bytes, false, false);
    exit;
  end loop;
  v_last.facts := json_build_object('settled', settled, 'at', date_part('epoch', v_at), 'has_turns', v_has_turns,
                                    'seconds', date_part('epoch', clock_timestamp() - v_at),
                                    'server', date_part('epoch', pg_postmaster_start_time()),
                                    'last_id', coalesce(pg_sequence_last_value('relay.outbox_id_seq'), 0));
  return next v_last;
end
$$;
comment on function relay.claim_rows is 'Claim messages of an unordered sink, and return them.';

-- Claims up to `wanted` free shards, except those in `besides`. It prefers the shards with the oldest messages, and reads equally many
-- messages from each. Adjacent heap rows belong to different shards, so this reads fewer pages than a full batch from one shard.
-- Each shard is read above its watermark, after the returned messages below it. Watermarks are valid only on the server that started at
-- `watermarks_of`, in seconds since 1970.
--
-- - With `shards` and `key_uptos`, only these shards are claimed, each up to its id in `uptos`. `key_uptos` maps the hash of each requested
--   key to its highest id.
-- - With `shards` alone, `uptos` lists individual messages, and the claim ends before the first unavailable message.
-- - With `key_uptos` alone, that object describes the caller's open claims: their "tokens", their "keys", and the "ids" of messages without
--   a key. The shards of those claims count as free, but these keys and messages are skipped.
--
-- `Row.must_wait` repeats the comparison `must_wait`, because relays of earlier releases accept no new column in the result.
create or replace function relay.claim_shards(token uuid, sink text, worker text, lease float8, messages integer, bytes bigint, without_data boolean,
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
  v_own uuid[] := '{}';
  v_keys jsonb;
  v_ids bigint[];
  v_by_id constant boolean := uptos is not null and key_uptos is null;
  v_at timestamptz := clock_timestamp();
  v_free smallint[] := shards;
  v_locked smallint[];
  v_next integer := 1;
  v_each integer;
  v_has_switch boolean;
  v_returned_after constant bigint := coalesce((settled ->> 'returned_after')::bigint, 0);
  v_stuck_since constant bigint := coalesce((settled ->> 'stuck_since')::bigint, 0);
  v_last relay.claimed_message;
begin
  if current_setting('transaction_isolation') not in ('read committed', 'read uncommitted') then
    raise exception using errcode = 'active_sql_transaction',
      message = 'relay.claim_shards: expected isolation level read committed, got ' || current_setting('transaction_isolation');
  end if;
  if settled -> 'returned_after' is not null then
    settled := settled -> 'settled';
  end if;
  if shards is null and key_uptos is not null then
    select own.tokens, own.keys, own.ids into v_own, v_keys, v_ids
      from jsonb_to_record(key_uptos) as own (tokens uuid[], keys jsonb, ids bigint[]);
    key_uptos := null;
  end if;
  if watermarks_of <> v_server or v_last_id < any (watermarks) then
    watermarks := '{}';
  end if;
  if v_has_turns or settled ->> 'ended' = 'false' then
    v_free := null;
  elsif shards is null then
    with returned (after) as materialized (select r.id from relay.returned_after(sink, server, since, earlier, v_returned_after) r)
    select array_agg(ready.shard order by ready.id) into v_free
      from (select slice.shard,
                   least((select o.id from relay.outbox o
                           where o.sink = sink and o.shard = slice.shard and o.run_at is null
                             and o.id > coalesce(watermarks[slice.shard + 1], 0)
                             and (v_own = '{}' or not coalesce(v_keys ? o.key, o.id = any(v_ids)))
                           order by o.id
                           limit 1),
                         case when (table returned) < watermarks[slice.shard + 1]
                              then (select o.id from relay.outbox o
                                     where o.sink = sink and o.shard = slice.shard and o.run_at is null and o.due_at is not null
                                       and o.id > (table returned)
                                       and (v_own = '{}' or not coalesce(v_keys ? o.key, o.id = any(v_ids)))
                                     order by o.id
                                     limit 1) end) as id
              from generate_series(0, (select s.shards - 1 from relay.sinks s
                                        where s.name = sink and s.paused_at is null and not s.resharding)) as slice (shard)
             where slice.shard <> all (besides || array(select unnest(c.shards) from relay.open_claims(server, since, earlier) c
                                                         where c.sink = sink collate "C" and c.token <> all (v_own)))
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
    with returned (after) as materialized (
      select r.id from relay.returned_after(sink, server, since, earlier, v_returned_after) r
    ), stuck (has_keys) as materialized (
      select exists (select from relay.first_stuck_keys(sink, server, v_stuck_since, earlier))
    ), picked as materialized (
      select counted.shard, array_agg(counted.place) as places,
             array_agg(counted.id) filter (where counted.must_wait is not true) as ids,
             max(counted.size) filter (where counted.weights > bytes) as unread
        from (select sized.*, row_number() over first_to_this as nth,
                     sum(case when sized.is_alone then 'infinity' else sized.size::float8 end) over first_to_this as weights
                from (select o.ctid as place, o.id, slice.shard, slice.nth as slice,
                             relay.size_of(o.key, o.payload, o.body, o.headers, without_data) as size,
                             without_data or o.deaths >= 2 as is_alone,
                             case when o.key is not null and (table stuck)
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
                                        where c.sink = sink collate "C" and c.token <> all (v_own)))
                              offset 0) slice
                       cross join lateral (
                             (select r.ctid, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                                from relay.outbox r
                               where r.sink = sink and r.shard = slice.shard and r.run_at is null and r.due_at is not null
                                 and r.id > (table returned) and r.id <= least(slice.watermark, slice.upto)
                                 and not v_by_id and (table returned) < slice.watermark
                                 and (v_own = '{}' or not coalesce(v_keys ? r.key, r.id = any(v_ids)))
                                 and (key_uptos is null or r.id <= (key_uptos ->> relay.hash_of(r.key, r.message_id)::text)::bigint)
                               order by r.id
                               limit v_each)
                             union all
                             (select r.ctid, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                                from relay.outbox r
                               where r.sink = sink and r.shard = slice.shard and r.run_at is null
                                 and r.id > slice.watermark and r.id <= slice.upto
                                 and (v_own = '{}' or not coalesce(v_keys ? r.key, r.id = any(v_ids)))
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
      from (select array(select unnest(p.places) from picked p) as places, (select max(p.unread) from picked p) as unread,
                   (table stuck) as has_stuck_keys
            offset 0) taken
     cross join lateral relay.read_messages(sink, taken.places, taken.unread, true, taken.has_stuck_keys) m;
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
