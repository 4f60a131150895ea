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

-- A relay of a release before 1.23 would serve any sink and read any table that its file has, and so send another service's messages to its
-- own broker. Each relay registers its sinks and adoptions before it uses them.
create or replace function relay.refuse_old_registration() returns trigger
language plpgsql set search_path = pg_catalog, pg_temp
as $$
declare
  v_taken record;
begin
  select format('sink "%s"', s.name) as title, s.service into v_taken
    from relay.sinks s
   where s.service is not null and new.sinks ? s.name;
  -- Manual grants may not cover this table.
  if not found and has_table_privilege('relay.adoption_owners', 'select') then
    select format('the name or the table of [adopt.%s]', a.name) as title, o.service into v_taken
      from jsonb_each(new.adoptions) as a (name, report)
      join relay.adoption_owners o on o.name = a.name or o.source_table = a.report ->> 'table';
  end if;
  if found then
    raise exception using errcode = 'object_not_in_prerequisite_state',
      message = format('%s belongs to the service "%s": correct this file, or upgrade to release 1.23 or later', v_taken.title, v_taken.service);
  end if;
  return new;
end
$$;
comment on function relay.refuse_old_registration() is 'Keeps a relay of an earlier release away from the sinks and tables of named services.';
