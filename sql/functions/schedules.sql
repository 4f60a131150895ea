-- Schedule logic that must apply to every change of a row, or that needs the owner's privileges.

-- `relay apply` replaces a schedule's row, and a pause must outlast that. So this trigger moves the next tick of a paused schedule to the
-- year 9999, which is how relays recognize the pause. Python cannot read 'infinity'.
create or replace function relay.place_schedule() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  new.moved_at := now();
  if exists (select from relay.schedule_pauses p where p.name = new.name) then
    new.next_tick := '9999-01-01 00:00:00+00';
    new.retry_at := null;
    new.error := null;
  end if;
  return new;
end
$$;
comment on function relay.place_schedule is 'Notes when a schedule was moved, and keeps a paused one from becoming due.';

-- This function runs as the owner, because an operator may not read a schedule's payload. It writes the same message as
-- admin/schedules/write_ticks.
create or replace function relay.run_schedule(name text, tick text, out outcome text, out message_id uuid)
language plpgsql security definer set search_path = pg_catalog, pg_temp
as $$
#variable_conflict use_variable
declare
  s constant relay.schedules := (select one from relay.schedules one where one.name = name);
  v_tick constant timestamptz := tick;
begin
  if s.sink is null and not exists (select from relay.routes r where s.kind like r.kind_like) then
    outcome := 'no_route';
    return;
  end if;
  insert into relay.outbox as o (kind, payload, key, headers, sink, priority, max_attempts, dedupe_key, on_duplicate, expires_at)
  values (s.kind, s.payload, s.key, s.headers::jsonb || jsonb_build_object('relay.schedule', s.name, 'relay.tick', tick), s.sink,
          nullif(s.priority, 'normal'), s.max_attempts, s.dedupe_key, s.on_duplicate, v_tick + s.expires_after)
      on conflict do nothing
  returning o.message_id into message_id;
  outcome := case when found then 'written' else 'duplicate' end;
end
$$;
comment on function relay.run_schedule is 'Write the message of a schedule now, for relay schedules run. The outcome is written, duplicate or no_route.';
