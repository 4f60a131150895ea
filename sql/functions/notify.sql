-- Notifications from writers to relays.

create or replace function relay.sum_up_listeners() returns trigger
language plpgsql security definer
set search_path = pg_catalog, pg_temp set lock_timeout = '200ms'
as $$
begin
  -- Without the lock, two relays that register at once could each leave out the other's sinks until the next renewal.
  begin
    perform pg_advisory_xact_lock(hashtextextended('relay.sum_up_listeners', 1));
  exception when lock_not_available then
    null;
  end;
  perform setval('relay.listeners', coalesce(
            (least(ceil(date_part('epoch', max(r.idle_until))), 4294967295)::bigint << 31)
            | bit_or(1::bigint << abs(hashtext(s.name) % 31)), 0))
     from relay.relays r
    cross join lateral jsonb_each(r.sinks) as s (name, said)
    where r.idle_until > clock_timestamp() and s.said ->> 'watch' = 'listens';
  return null;
end
$$;
comment on function relay.sum_up_listeners() is 'Sets the sequence relay.listeners from relay.relays.';

-- A transaction that sends NOTIFY holds a server-wide lock until its commit is durable, so such commits run one at a time. To limit that
-- cost, all writers of a database share a budget of 200 ms. The budget refills as time passes, even if no relay runs.
--
-- Each notifying transaction is charged 20 ms. The charge doubles for every other notifying transaction that is still open, because they
-- would queue up if commits are slow. When the budget is overdrawn, notifications stop for 200 ms. Once half of it is spent, notifications
-- also name the sink "*", which tells relays to poll.
--
-- This function never waits for a lock. Two writers can overwrite each other's charge, which only allows one extra notification.
create or replace function relay.notify(sinks text) returns void
language plpgsql set search_path = pg_catalog, pg_temp
as $$
declare
  v_full_at constant bigint := pg_sequence_last_value('relay.notify_budget');
  v_now constant bigint := 1000 * date_part('epoch', clock_timestamp());
  v_spent bigint := greatest(v_full_at - v_now, 0);
  v_cost integer := 20;
begin
  if v_spent > 400 then
    v_spent := 0;  -- The clock was set back.
  elsif v_spent > 200 then
    return;
  end if;
  while v_cost <= 200 and not pg_try_advisory_xact_lock(hashtext('relay.notify'), v_cost) loop
    v_cost := 2 * v_cost;
  end loop;
  v_spent := v_spent + v_cost;
  perform setval('relay.notify_budget', v_now + case when v_spent > 200 then 400 else v_spent end);
  -- A full queue would fail the commit.
  if pg_notification_queue_usage() < 0.5 then
    perform pg_notify('relay', left(sinks, 1024) || case when v_spent > 100 then ',*' else '' end),
            set_config('relay.has_notified', 'on', true);
  end if;
end
$$;
comment on function relay.notify is 'Wake the relays of these sinks at the commit, if the budget of notifications allows it.';
