-- Claims. Each statement in a function takes a new snapshot, so one call can settle a batch and claim the next. A claim changes no
-- message. The functions run as the caller, and bring the planner settings that a pooler would drop. Their JSON has times as
-- floats, which need all their digits.
--
-- The names of arguments are released, and stay. Their callers use clearer ones: `watch` is stop_if_prioritized, `besides` is
-- skip_shards, `uptos` are max_ids, `places` are ctids, `unread` is unread_bytes, and `earlier` are older_xids.

create or replace function relay.open_claims(server timestamptz, since bigint, earlier bigint[])
returns table (token uuid, sink text, shards smallint[], ids bigint[], locked_until timestamptz, created_xid bigint)
language sql stable parallel restricted
begin atomic
  select c.token, c.sink collate "C", c.shards, c.ids, c.locked_until, c.created_xid
    from relay.claims c
   where c.created_xid >= case when server = pg_postmaster_start_time() then since else 0 end
  union all
  select c.token, c.sink collate "C", c.shards, c.ids, c.locked_until, c.created_xid
    from relay.claims c
   where server = pg_postmaster_start_time() and c.created_xid = any(earlier);
end;
comment on function relay.open_claims is
  'The claims of transactions from "since" on, and of the "earlier" ones. All claims, unless "server" is this server''s start time.';

-- `after` is the id before the first returned message of some snapshot. `server`, `since` and `earlier` describe that snapshot, as for
-- relay.open_claims. Only messages that it could not see are read. If they are many, the search for the first one is cheaper.
-- The condition is that of outbox_newly_returned. With a plain "run_at is null", the planner may read all of another index.
create or replace function relay.returned_after(sink text, server timestamptz, since bigint, earlier bigint[], after bigint)
returns table (id bigint)
language sql stable parallel restricted
begin atomic
  select case when server = pg_postmaster_start_time() and count(*) < 1000 then least(after, min(unseen.id) - 1) else 0 end
    from (select o.id from relay.outbox o
           where after > 0 and (o.run_at is null and o.returned_xid is not null) is true
             and o.sink collate "C" = returned_after.sink and o.returned_xid >= since
           union all
          select found.id
            from unnest(earlier) as running (xid)
           cross join lateral (select o.id from relay.outbox o
                                where (o.run_at is null and o.returned_xid is not null) is true
                                  and o.sink collate "C" = returned_after.sink and o.returned_xid = running.xid
                               offset 0) found
           where after > 0
           limit 1000) unseen;
end;
comment on function relay.returned_after is 'An id up to which no message of the sink is ready again after claims have passed it.';

create or replace function relay.first_stuck_keys(sink text, server timestamptz, since bigint, earlier bigint[])
returns table (created_xid bigint)
language sql stable parallel restricted
begin atomic
  (select coalesce(k.created_xid, 0) from relay.stuck_keys k
    where k.sink collate "C" = first_stuck_keys.sink
      and coalesce(k.created_xid, 0) >= case when server = pg_postmaster_start_time() then first_stuck_keys.since else 0 end
    order by 1
    limit 1)
  union all
  select running.xid
    from unnest(earlier) as running (xid)
   where running.xid < since
     and (select true from relay.stuck_keys k
           where k.sink collate "C" = first_stuck_keys.sink and coalesce(k.created_xid, 0) = running.xid limit 1);
end;
comment on function relay.first_stuck_keys is
  'The transactions of some stuck keys of the sink, the oldest among them; no row if none is stuck. The bound is that of relay.open_claims.';

-- Two claims at once look for free messages, and each may have begun before the other can be seen. So each looks again
-- once it has locked the rows that it wants: who had locked them before is either visible by then, or took nothing.
-- This needs a snapshot that is younger than the locks. A volatile function gets one, but not at a level at which the
-- whole transaction has only one.
create or replace function relay.newly_claimed(sink text, known uuid[]) returns bigint[]
language plpgsql volatile set search_path = pg_catalog, pg_temp
as $$
#variable_conflict use_column
begin
  if current_setting('transaction_isolation') not in ('read committed', 'read uncommitted') then
    raise exception using errcode = 'active_sql_transaction',
      message = format('relay.newly_claimed: expected isolation level read committed, got %s',
                       current_setting('transaction_isolation'));
  end if;
  return array(select unnest(c.ids) from relay.claims c where c.sink = $1 and c.token <> all($2));
end
$$;
comment on function relay.newly_claimed is
  'Messages in claims of a sink at this moment, without those of claims that the caller knows.';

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

create or replace function relay.is_claimed(sink text, id bigint) returns boolean
language sql stable
return exists (select from relay.claims c where c.sink = is_claimed.sink and is_claimed.id = any(c.ids));
comment on function relay.is_claimed is 'A look without locks: the answer can be out of date at once.';

-- The generated column relay.routes.kind_like has the same expression, and sinks/basics/patterns.py has the rule for Python.
create or replace function relay.like_of(pattern text) returns text
language sql immutable parallel safe
return replace(replace(replace(replace(replace(pattern, E'\\', E'\\\\'), '%', E'\\%'), '_', E'\\_'), '*', '%'), '?', '_');
comment on function relay.like_of is 'A pattern of kinds in the words of LIKE.';

-- Headers are compared as jsonb: the text of a hostile value can be longer than the server allows.
create or replace function relay.matches(kind text, key text, headers jsonb,
                              kind_like text, wanted_key text, header text, header_values jsonb[]) returns boolean
language sql immutable parallel safe
return (kind_like is null or kind like kind_like)
   and (wanted_key is null or key = wanted_key)
   and (header is null or headers -> header = any(header_values));
comment on function relay.matches is 'Whether a message fits a filter; null or false if it does not.';

create or replace function relay.hold_of(sink text, kind text, key text, headers jsonb) returns bigint
language plpgsql stable
set search_path = pg_catalog, pg_temp set enable_seqscan = off set plan_cache_mode = force_generic_plan set jit = off
as $$
#variable_conflict use_column
declare
  v_hashes constant bigint[] := array[0, hashtextextended($2, 0), hashtextextended($3, 0)]
                                || array(select jsonb_hash_extended(h.value, 0) from jsonb_each($4) h);
begin
  return (
    select h.id
      from (select * from relay.holds
             where case when key is not null then hashtextextended(key, 0)
                        when cardinality(header_values) <= 2 then jsonb_hash_extended(header_values[1], 0)
                        when kind !~ '[*?]' then hashtextextended(kind, 0)
                        else 0 end = any(v_hashes)
             union all
            select * from relay.holds where jsonb_hash_extended(header_values[2], 0) = any(v_hashes)
            offset 0) h
     where h.until > statement_timestamp() and coalesce(h.sink, $1) = $1
       and relay.matches($2, $3, $4, relay.like_of(h.kind), h.key, h.header, h.header_values)
     limit 1);
end
$$;
comment on function relay.hold_of is 'A hold in force that matches a message, found by index; null = there is none.';

-- This cuts batches, so it must be cheap, and may count a payload's length word too. `Row.size` is exact, for `message_bytes`.
create or replace function relay.size_of(key text, payload json, body bytea, headers jsonb, stored boolean) returns bigint
language sql stable parallel safe
return case when stored then coalesce(octet_length(body), pg_column_size(payload))::bigint + coalesce(pg_column_size(headers), 0)
            else coalesce(octet_length(body), case when pg_column_compression(payload) is null then pg_column_size(payload)
                                                   else octet_length(payload::text) end)::bigint
                 + coalesce(octet_length(headers::text), 0) end
       + coalesce(octet_length(key), 0);
comment on function relay.size_of is 'The bytes of a message. With "stored", as it is stored: that needs no decompression.';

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
         -- The clock is read once, and only here: the statement may have waited for a lock.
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

-- Workers remember up to which id they have read each priority and group. A message that changes either must count as one that
-- came back, or a later message of its key could overtake it. This is an "after" trigger, because one that runs before would make
-- every update of the table lock its rows first.
create or replace function relay.mark_returned() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  update relay.outbox o set due_at = o.created_at
   where o.sink = new.sink and o.shard = new.shard and o.id = new.id and o.run_at is null and o.due_at is null;
  return null;
end
$$;
comment on function relay.mark_returned is 'Sets due_at of a ready message whose priority or group was changed by hand.';

-- A message that an update has made ready must tell claims of that, also if an earlier release or a person wrote the update.
create or replace function relay.stamp_returned() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp set enable_seqscan = off set jit = off
as $$
begin
  update relay.outbox o set due_at = coalesce(o.due_at, o.created_at), returned_xid = pg_current_xact_id()::text::bigint
   where o.sink = new.sink and o.shard = new.shard and o.id = new.id and o.run_at is null;
  return null;
end
$$;
comment on function relay.stamp_returned is 'Sets returned_xid, and due_at if that is missing, of a message that has become ready.';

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
-- attempt. Each function has its own copy of this cut, around the window `first_to_this`, so change them together.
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

-- It takes up to `wanted` free shards `besides` some, the oldest first, and an equal part of each. A shard is read above its
-- watermark, which counts only on the server that started at `watermarks_of`, in seconds since 1970. Messages that came back under
-- an old id lie below it, and come first. Neighbours in the heap belong to different shards, so a little of many shards costs
-- fewer pages than much of one.
-- With `shards`, it takes only these, each up to its id in `uptos`. `key_uptos` limits that to some keys, by their hash, each up to
-- its id. Without it, each of `uptos` is one message, and the claim ends before the first that is not to be had.
-- Without `shards`, `key_uptos` may describe the caller's own open claims, by their "tokens", their "keys" and the "ids" of their
-- messages without a key. The shards of those claims then count as free, and these keys and messages are skipped.
-- `Row.must_wait` repeats the comparison `must_wait`, because relays of earlier releases allow no new column in the result.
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
