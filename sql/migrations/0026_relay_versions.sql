-- Each relay says which schema it was written for, so that `relay status` can name those that an upgrade has left behind.

alter table relay.relays add column schema_version integer;
comment on column relay.relays.schema_version is 'The newest schema that its release knows; null = 25 or earlier.';

create or replace view relay.live_relays as
select r.*
  from relay.relays r
 where r.seen_at > clock_timestamp() - interval '30 seconds'
   and (r.backend_pid is null or exists (select from pg_stat_activity a where a.pid = r.backend_pid));
