-- The `rate` and `window` of a sink. sql/rate_limits/rate_limits.sql has the other statements.

-- Decides whether a claimed batch may be sent as a whole. A null limit is not enforced. A row lock serializes the relays, and is released
-- when the call commits, so a frozen relay blocks no other. The statement rate_limits/rate_limits/row explains the lookup.
--
-- During a slow start, the speed rises by rate / slow_start for each second's worth of sent messages, so idle time does not count.
--
-- A batch that was chosen by priority and fairness also stores the scheduler's state, `shares`. That batch is refused if the stored turn
-- number is no longer `after`, because another batch has then taken the turn (see relay/claims/priority/).
create or replace function relay.take_allowance(sink text, messages integer, rate float8, burst float8, slow_start float8, has_window boolean,
                                     depth integer, shares json, after bigint) returns boolean
language plpgsql
set search_path = pg_catalog, pg_temp set enable_seqscan = off set enable_sort = off set jit = off
as $$
#variable_conflict use_variable
declare
  v_row record;
  v_now timestamptz;
  v_speed float8;
  v_tokens float8;
  v_faster float8;
begin
  select p.ctid, p.* into v_row from relay.paces p where p.sink <= sink order by p.sink desc limit 1 for no key update;
  v_now := clock_timestamp();
  v_speed := least(v_row.slowed_to, rate);
  v_tokens := least(greatest(burst * (v_speed / rate), 1),
                    v_row.tokens + v_speed * greatest(date_part('epoch', v_now - v_row.tokens_at), 0));
  v_faster := v_row.slowed_to + rate / slow_start * messages / v_row.slowed_to;
  update relay.paces p
     set taken = p.taken + messages, rate = rate, tokens_at = v_now,
         tokens = case when rate is null then 'infinity' else v_tokens - messages end,
         slowed_to = case when v_faster < rate then v_faster end,
         shares = coalesce(shares, p.shares)
   where p.ctid = v_row.ctid and v_row.sink = sink
     and (rate is null or v_tokens >= messages)
     and (after is null or p.shares is null or (p.shares ->> 0)::bigint = after)
     and (not has_window or p.state = 'blind' or p.state = 'read' and (depth is null or p.taken + messages - p.consumed <= depth));
  return found;
end
$$;
comment on function relay.take_allowance is 'Charge a claimed batch to the rate and the window of its sink. False if it does not fit.';
