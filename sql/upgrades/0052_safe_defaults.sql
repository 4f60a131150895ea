-- Safe defaults of delivery.

comment on column relay.outbox.dedupe_key is
  'Deduplication key. By default, a message is dropped if one of its kind with this value waits in its sink. See on_duplicate.';
comment on column relay.outbox.on_duplicate is
  'How the message is merged with pending messages that have its dedupe_key: keep, replace or debounce. drop means the same as null.';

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
