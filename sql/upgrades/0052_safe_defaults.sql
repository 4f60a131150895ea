-- Safe defaults of delivery.

comment on column relay.outbox.dedupe_key is
  'Deduplication key. By default, a message is dropped if one of its kind with this value waits in its sink. See on_duplicate.';
comment on column relay.outbox.on_duplicate is
  'How the message is merged with pending messages that have its dedupe_key: keep, replace or debounce. drop means the same as null.';

-- Before schema 52, the capture trigger sent each column without another use as a header. Now its arguments must name them.
--
-- This role may not be allowed to change a trigger, and a busy table cannot be locked while its writers wait for the outbox. So this step
-- only lists each trigger's columns, and the trigger uses that list until database/migrate/name_headers has written its arguments. The list
-- is a function for the same reasons as relay.keyless_tables. A table is known by its oid after a rename, and by its name after a restore.
do $headers$
declare
  v_triggers jsonb;
begin
  with triggers as (
    select g.oid, g.tgname, g.tgrelid, g.tgargs
      from pg_trigger g join pg_proc p on p.oid = g.tgfoid join pg_class c on c.oid = g.tgrelid
     where p.pronamespace = 'relay'::regnamespace and p.proname in ('capture', 'accept_debezium') and g.tgparentid = 0
       and c.relpersistence <> 't'
  ), names (aliases, default_column) as (
    values ('{id,table.field.event.id}'::text[], 'id'), ('{aggregateid,key,table.field.event.key}', 'aggregateid'),
           ('{type,kind,table.field.event.type}', 'type'), ('{payload,table.field.event.payload}', 'payload'),
           ('{aggregatetype,route.by.field}', 'aggregatetype'), ('{headers}', ''),
           ('{tracingspancontext,tracing.span.context.field}', 'tracingspancontext')
  ), used as (
    -- In tgargs each argument ends in a zero byte.
    select t.oid,
           coalesce((select btrim(substr(a.text, strpos(a.text, '=') + 1))
                       from regexp_matches(encode(t.tgargs, 'hex'), '((?:[1-9a-f].|0[1-9a-f])*)00', 'g') with ordinality m (hex, ordinal)
                      cross join convert_from(decode(m.hex[1], 'hex'), getdatabaseencoding()) a (text)
                      where regexp_replace(btrim(split_part(a.text, '=', 1)), '^transforms\.[^.]+\.', '') = any (n.aliases)
                      order by m.ordinal desc
                      limit 1),
                    n.default_column) as column_name
      from triggers t cross join names n
  ), listed as (
    select t.tgname as trigger, t.tgrelid as relid, t.tgrelid::regclass::text as relation, array_agg(a.attname order by a.attnum) as columns
      from triggers t join pg_attribute a on a.attrelid = t.tgrelid and a.attnum > 0 and not a.attisdropped and a.attname <> 'id'
     where (t.oid, a.attname::text) not in (select u.oid, u.column_name from used u)
     group by t.tgname, t.tgrelid
  )
  select jsonb_agg(listed order by listed.relation, listed.trigger) into v_triggers from listed;
  execute format('create function relay.unnamed_headers() returns jsonb language sql stable set search_path = pg_catalog, pg_temp'
                 ' return %L::jsonb', coalesce(v_triggers, '[]'));
end
$headers$;
comment on function relay.unnamed_headers is
  'The header columns of the capture triggers from before schema 52 whose arguments do not name them yet.';

-- The functions are installed here.

-- An upgrade from an early schema lacks these functions. The lower level of messages hides the notices about that.
do $drops$
declare
  v_client_min_messages constant text := current_setting('client_min_messages');
begin
  perform set_config('client_min_messages', 'warning', true);
  drop function if exists relay.has_duplicate, relay.free_key;
  perform set_config('client_min_messages', v_client_min_messages, true);
end
$drops$;

-- Every claim now needs this privilege. A relay's role with individual grants keeps working.
do $relays$
declare
  v_role regrole;
begin
  for v_role in
    select g.grantee from pg_class c cross join aclexplode(c.relacl) g
     where c.oid = 'relay.claims'::regclass and g.privilege_type = 'DELETE' and g.grantee not in (0, c.relowner)
  loop
    execute format('grant execute on function relay.may_claim to %s', v_role);
  end loop;
end
$relays$;

create table relay.ended_sessions (
  digest     bytea primary key,
  expires_at timestamptz not null
);
comment on table relay.ended_sessions is 'The sessions of the dashboard whose users have signed out.';
comment on column relay.ended_sessions.digest is 'The SHA-256 of the token in the session''s cookie.';
comment on column relay.ended_sessions.expires_at is 'When the cookie has expired, so that the row may be deleted.';

create trigger hide_values before insert or update on relay.audit
  for each row execute function relay.hide_filter_values('key', 'keys', 'digest', 'dedupe-key', 'error', 'check');
create trigger hide_values before insert or update of filter on relay.actions for each row execute function relay.hide_filter_values();
-- The triggers hide the values in earlier records too. Only operators add rows to these tables.
update relay.audit set filter = filter where filter ?| array['header', 'key', 'keys', 'digest', 'dedupe-key', 'error', 'check'];
update relay.actions set filter = filter where filter ? 'header';

-- A viewer now gets only the columns that have no header's value.
do $viewer$
begin
  if exists (select from pg_catalog.pg_roles where rolname = 'relay_viewer') then
    revoke select on relay.holds, relay.actions from relay_viewer;
  end if;
end
$viewer$;
