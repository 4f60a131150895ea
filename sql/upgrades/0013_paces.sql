-- Rate limits and windows.

create table relay.paces (
  sink         text primary key references relay.sinks on delete cascade,
  taken        bigint not null default 0,
  rate         float8,
  slowed_to    float8,
  slowed_at    timestamptz,
  tokens       float8 not null default 'infinity',
  tokens_at    timestamptz not null default clock_timestamp(),
  asked_at     timestamptz,
  answered_at  timestamptz,
  consumed     bigint,
  depth_limit  integer,
  depth        bigint,
  age          float8,
  memory       float8,
  state        text not null default 'unread' check (state in ('unread', 'read', 'too old', 'no memory', 'blind')),
  failure      text,
  failed_since timestamptz
) with (fillfactor = 20, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
comment on table relay.paces is 'Token bucket and window of each sink that has a rate or a window.';
comment on column relay.paces.slowed_to is 'Messages a second during a slow start; null = the whole rate.';
comment on column relay.paces.slowed_at is 'When an outage or throttling last lowered it.';
comment on column relay.paces.tokens is 'Messages that the rate allowed at tokens_at.';
comment on column relay.paces.asked_at is 'When a relay last began to read the broker.';
comment on column relay.paces.answered_at is 'When a read last ended, also one that failed.';
comment on column relay.paces.depth_limit is 'The depth of the window, as the relay that read last has it configured.';
comment on column relay.paces.depth is 'Last read: messages that no consumer had taken.';
comment on column relay.paces.age is 'Last read: seconds that the oldest of them had waited.';
comment on column relay.paces.memory is 'Last read: the part of its memory that the broker used, from 0 to 1.';
comment on column relay.paces.failure is 'Why the last read failed; null = it did not.';
comment on column relay.paces.failed_since is 'Since when reads fail.';
