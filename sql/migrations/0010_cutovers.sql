-- Cut-overs: a share of an adopted queue's jobs goes to a sink, and what waits there can go back.
alter table relay.outbox add column native json;
comment on column relay.outbox.native is
  'Of an adopted job during a cut-over: its row in its own table, so that it can go back there.';

create table relay.cutovers (
  adoption    text primary key,
  share       smallint not null check (share between 0 and 100),
  started_at  timestamptz not null default clock_timestamp(),
  changed_at  timestamptz not null default clock_timestamp(),
  finished_at timestamptz,
  inserts     bigint,
  inserted_at timestamptz
);
comment on table relay.cutovers is 'Adoptions whose jobs move by share. An adoption that is not here moves all.';
comment on column relay.cutovers.share is 'Percentage of the jobs that relays take.';
comment on column relay.cutovers.changed_at is 'When it got this share.';
comment on column relay.cutovers.inserts is 'What the server had counted of inserts into the native table at the last look.';
comment on column relay.cutovers.inserted_at is 'When a look found more of them than the one before.';

create table relay.cutover_log (
  id       bigint generated always as identity primary key,
  at       timestamptz not null default clock_timestamp(),
  adoption text not null,
  step     text not null,
  share    smallint not null,
  role     text not null default session_user,
  person   text,
  details  jsonb not null default '{}'
);
comment on table relay.cutover_log is 'Every step of a cut-over.';
comment on column relay.cutover_log.person is 'User of the operating system and host, as the command said.';
comment on column relay.cutover_log.details is 'Figures of that moment: native jobs that were due, messages that waited.';

create table relay.native_sessions (
  adoption    text,
  role        text,
  application text,
  address     text,
  writes      boolean not null,
  first_seen  timestamptz not null default clock_timestamp(),
  last_seen   timestamptz not null default clock_timestamp(),
  primary key (adoption, role, application, address)
);
comment on table relay.native_sessions is 'Sessions that used the native table of a cut-over, relays not counted.';
comment on column relay.native_sessions.address is 'Of the client; empty: the same host, or hidden from the relay''s role.';
comment on column relay.native_sessions.writes is 'Whether it was seen to write there.';
