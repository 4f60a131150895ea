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
