-- Functions that settle a claim. sql/claims/settle.sql has the statements for messages that were not delivered.

-- Ends the claim `token`, and deletes its delivered messages. If the sink keeps a history, the messages are copied there first.
--
-- Rows are addressed by ctid, which needs no index lookup. But an update or a table rewrite can move a row, and another message can then
-- reuse its ctid. So the function also checks each row's id, and falls back to a lookup by id if any row has moved.
--
-- - `places` holds the ctids that the delivered messages had when they were claimed.
-- - `lowest` and `bits` hold their ids as a bitmap, in which bit n stands for the id `lowest` + n. Checking against an array of ids would
--   double the cost of the delete.
-- - `ids` holds the same ids in ctid order. It is needed only if the bitmap is empty, or if the sink keeps a history.
-- - `bytes`, `destinations` and `positions` are stored in the history. The last two have one line per message.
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

-- Computes past_errors when the error `next` replaces the error `last`. Consecutive identical errors are stored once, and only the latest
-- twenty are kept.
create or replace function relay.remember(past text[], last text, next text, attempts integer) returns text[]
language sql immutable parallel safe
return case when last is null or attempts < 1 or last is not distinct from next then past
            else (array_append(past, 'up to attempt ' || attempts::text || ': ' || last))
                 [greatest(coalesce(cardinality(past), 0) - 18, 1):] end;
comment on function relay.remember is 'Append the last error to past_errors, unless the next error is the same. Keeps the latest twenty.';

-- prior_tokens lists the claims whose outcome is unknown. The next sender checks the broker's fence record for each token, so the list is
-- limited to 100 during long outages. Old tokens can be dropped, because a later claim's fence record also shows what earlier claims
-- delivered.
create or replace function relay.add_token(tokens uuid[], token uuid) returns uuid[]
language sql immutable parallel safe
return case when token is null then tokens
            else (array_append(tokens, token))[greatest(coalesce(cardinality(tokens), 0) - 98, 1):] end;
comment on function relay.add_token is 'Append a token to prior_tokens, and keep the latest hundred. A null token changes nothing.';

create or replace function relay.digest_key() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  new.key_digest := sha256(replace(new.key, E'\\', E'\\\\')::bytea);
  return new;
end
$$;
