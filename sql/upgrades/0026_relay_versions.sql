-- Relays report their schema version.

alter table relay.relays add column schema_version integer;

create or replace view relay.live_relays as
select r.*
  from relay.relays r
 where r.seen_at > clock_timestamp() - interval '30 seconds'
   and (r.backend_pid is null or exists (select from pg_stat_activity a where a.pid = r.backend_pid));
