-- Schedules, and running jobs.

create table relay.schedules (
  name          text primary key,
  cron          text not null,
  timezone      text not null,
  kind          text not null,
  payload       json not null,
  key           text,
  headers       json not null,
  sink          text,
  priority      text not null,
  max_attempts  integer,
  dedupe_key    text,
  on_duplicate  text,
  expires_after interval,
  next_tick     timestamptz not null,
  last_tick     timestamptz,
  retry_at      timestamptz,
  error         text
);
create index schedules_due on relay.schedules ((coalesce(retry_at, next_tick)));
comment on table relay.schedules is 'Messages that relays write at the ticks of cron expressions. From the configuration: relay apply.';
comment on column relay.schedules.next_tick is 'The first tick that is not written yet.';
comment on column relay.schedules.retry_at is 'The time of the next try, if next_tick could not be written.';
comment on column relay.schedules.error is 'Why next_tick could not be written.';

create index concurrently if not exists dead_by_dedupe_key on relay.dead (sink, dedupe_key) where dedupe_key is not null;

create table relay.running_jobs (
  relay        text,
  number       bigint,
  sink         text not null,
  id           bigint,
  message_id   uuid not null,
  kind         text not null,
  key          text,
  attempt      integer not null,
  started_at   timestamptz not null,
  valid_until  timestamptz not null,
  cancelled_at timestamptz,
  primary key (relay, number)
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
comment on table relay.running_jobs is 'Python jobs that have run for over a second, as their relays report them.';
comment on column relay.running_jobs.relay is 'As the column worker of relay.relays.';
comment on column relay.running_jobs.number is 'Identifies the run within its relay.';
comment on column relay.running_jobs.id is 'Of the message in relay.outbox; null if the message was read from a broker.';
comment on column relay.running_jobs.valid_until is 'After this time the row is left over from a relay that has ended.';
comment on column relay.running_jobs.cancelled_at is 'When an operator cancelled the job. Its relay then stops it.';
