-- Services that share a database.

-- An apply of a release before 1.23 would remove the sinks, routes and schedules of all other services. Later releases set
-- relay.knows_services in the transactions that write them.
create or replace function relay.refuse_old_apply() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
begin
  if current_setting('relay.knows_services', true) = 'on' then
    return null;
  end if;
  if exists (select from relay.sinks where service is not null) then
    raise exception using errcode = 'object_not_in_prerequisite_state',
      message = 'nothing was changed, because services share this database: use relay apply of release 1.23 or later, and upgrade '
                'to that release if necessary',
      hint = 'For a change by hand, first run: set local relay.knows_services = on';
  end if;
  return null;
end
$$;
comment on function relay.refuse_old_apply() is 'Keeps the apply of an earlier release from changing what a named service has applied.';

-- A relay of a release before 1.23 would serve any sink whose name its file has, and so send another service's messages to its own broker.
-- Each relay registers its sinks before it serves them.
create or replace function relay.refuse_old_registration() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
declare
  v_sink record;
begin
  select s.name, s.service into v_sink from relay.sinks s where s.service is not null and new.sinks ? s.name order by s.name limit 1;
  if found then
    raise exception using errcode = 'object_not_in_prerequisite_state',
      message = format('sink "%s" belongs to the service "%s": remove or rename it in this file, or upgrade to release 1.23 or later',
                       v_sink.name, v_sink.service);
  end if;
  return new;
end
$$;
comment on function relay.refuse_old_registration() is 'Keeps a relay of an earlier release from serving the sink of a named service.';
