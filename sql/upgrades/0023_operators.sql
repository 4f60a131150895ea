-- Counts by state, and the detection of lost commits.

-- With a large backlog, an operator can build these three indexes concurrently beforehand.
create index if not exists outbox_by_state on relay.outbox (
  (case when run_at < 'infinity' then case when last_error is null then 'later' else 'retrying' end
        when hold is null and destination is null then 'keyed' else 'held' end),
  sink, run_at)
 where (run_at is not null) is true;
create index if not exists dead_not_expired on relay.dead (sink, id) where not expired;
create index if not exists stuck_keys_by_state on relay.stuck_keys (
  (case when retry_at is null then 'blocked_keys' when hold is null then 'stuck_keys' else 'held_keys' end), sink)
 where (upto is not null) is true;

create table relay.witnesses (
  worker      text primary key,
  written_at  timestamptz not null default clock_timestamp()
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
comment on table relay.witnesses is 'A time that each relay commits and remembers. If it finds an earlier one, commits were lost.';
comment on column relay.witnesses.worker is 'The relay, as in relay.relays.';
comment on column relay.witnesses.written_at is 'The time of its last write.';

create table relay.rewinds (
  noticed_at   timestamptz not null default clock_timestamp(),
  worker       text not null,
  kept_until   timestamptz,
  known_until  timestamptz not null,
  primary key (noticed_at, worker)
);
comment on table relay.rewinds is 'Each time that a relay found commits missing, as after a failover or a restore.';
comment on column relay.rewinds.worker is 'The relay.';
comment on column relay.rewinds.known_until is 'The time of the latest commit that the relay knows to be lost.';
