-- The end of a claim. sql/claims/settle.sql has the statements for messages that were not delivered.

-- `places` are the ctids that the delivered messages had at the claim. Bit n of `bits` is set if the id `lowest` + n is among
-- them: a list of ids would double the cost of the delete. `ids` lists them all the same, in the order of their ctids, if there are
-- no bits, or for the history. `destinations` and `positions` have a line for each.
-- Rows that have moved are found by id, as in the statement claims/settle/lock_rows.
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

-- The errors of earlier attempts, each different one once and the latest twenty: what the next error replaces.
create or replace function relay.remember(past text[], last text, next text, attempts integer) returns text[]
language sql immutable parallel safe
return case when last is null or attempts < 1 or last is not distinct from next then past
            else (array_append(past, 'up to attempt ' || attempts::text || ': ' || last))
                 [greatest(coalesce(cardinality(past), 0) - 18, 1):] end;
comment on function relay.remember is 'Past errors of a message whose last one is about to be replaced after so many attempts.';

-- Tokens of earlier claims whose outcome nobody learnt, with one more. Each claim asks the broker about all of them: a
-- hundred is a bound for outages that last. The mark of a later claim tells what an earlier one had delivered.
create or replace function relay.add_token(tokens uuid[], token uuid) returns uuid[]
language sql immutable parallel safe
return case when token is null then tokens
            else (array_append(tokens, token))[greatest(coalesce(cardinality(tokens), 0) - 98, 1):] end;
comment on function relay.add_token is 'Prior tokens and one more, the latest hundred; a null token changes nothing.';

create or replace function relay.digest_key() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  new.key_digest := sha256(replace(new.key, E'\\', E'\\\\')::bytea);
  return new;
end
$$;
