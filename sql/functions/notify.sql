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
  -- Earlier releases have no `watch`: they listen for all their sinks.
  perform setval('relay.listeners', coalesce(
            (least(ceil(date_part('epoch', max(r.idle_until))), 4294967295)::bigint << 31)
            | bit_or(coalesce(1::bigint << abs(hashtext(s.name) % 31), 2147483647)), 0))
     from relay.relays r
     left join lateral jsonb_each(r.sinks) as s (name, said) on true
    where r.idle_until > clock_timestamp() and coalesce(s.said ->> 'watch', 'listens') = 'listens';
  return null;
end
$$;
comment on function relay.sum_up_listeners() is 'Sets the sequence relay.listeners from relay.relays.';

-- A commit that notifies holds one lock of the whole server until it is durable, so such commits run one at a time. Therefore all
-- writers of a database share a budget, which needs no relay to work. It holds 200 ms, and refills as time passes.
--
-- A notifying transaction costs 20 ms. That cost doubles for each other one that is still open, because those would queue up if
-- commits are slow. The transaction that overdraws the budget silences all others for 200 ms. From half of the budget on,
-- notifications also name the sink "*", which asks the relays to poll. Earlier releases wake all their workers for it.
--
-- Nothing here waits. Two writers can overwrite each other's charge, which allows one more notification.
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
