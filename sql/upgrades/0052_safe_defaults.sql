-- Safe defaults of delivery.

-- The functions are installed here.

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
