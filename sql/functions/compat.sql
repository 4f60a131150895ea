-- Functions that only earlier releases need.

-- A relay of schema 2 sees only claims that are marked in claim_token. Without the guards of `begin_rollout` in database/migrate.sql, it
-- would send messages that newer relays have claimed.
create or replace function relay.refuse_old_relay() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  if to_regprocedure('relay.rollout_skip_claimed()') is null then
    raise exception 'this relay is too old for the schema: upgrade it';
  end if;
  return null;
end
$$;

-- No trigger calls this function or the next one. They stay because they were released.
create or replace function relay.wake() returns trigger
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $$
begin
  if (case current_setting('relay.notify', true)
        when 'on' then true
        when 'off' then false
        else current_setting('max_prepared_transactions') = '0'
      end)
     and exists (select from relay.relays where idle_until > clock_timestamp()) then
    perform pg_notify('relay', '');
  end if;
  return null;
end
$$;

create or replace function relay.refuse_infinity() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  raise exception using errcode = 'check_violation',
    message = 'relay.outbox.run_at: expected a point in time or null, got infinity: such a message would never be sent';
end
$$;
