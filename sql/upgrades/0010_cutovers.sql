-- Cut-overs and their ledger.

alter table relay.outbox add column native json;

create table relay.cutovers (
  adoption    text primary key,
  share       smallint not null check (share between 0 and 100),
  shadow      boolean not null default false check (not shadow or share = 0),
  ledger      uuid not null,
  started_at  timestamptz not null default clock_timestamp(),
  changed_at  timestamptz not null default clock_timestamp(),
  finished_at timestamptz,
  inserts     bigint,
  inserted_at timestamptz
);
comment on column relay.cutovers.share is 'Percentage of the jobs that relays take.';
comment on column relay.cutovers.shadow is 'True: relays send a copy of each new job, which nobody may run.';
comment on column relay.cutovers.changed_at is 'When it got this share.';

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

create table relay.moves (
  adoption   text,
  at         timestamptz default clock_timestamp(),
  nth        bigint generated always as identity,
  ids        bigint[] not null,
  native_ids text[],
  primary key (adoption, at, nth)
);

create table relay.ledger (
  at          timestamptz,
  id          bigint,
  created_at  timestamptz not null,
  key_hash    bigint,
  digest      bigint not null,
  message_id  uuid not null,
  adoption    text,
  sink        text not null,
  kind        text not null,
  destination text,
  position    text,
  primary key (adoption, at, id)
) partition by range (at);
comment on table relay.ledger is 'Messages that were delivered during a cut-over, without payloads; a partition a day (UTC).';
comment on column relay.ledger.at is 'When its claim was settled.';
comment on column relay.ledger.digest is 'Hash of the payload, as the broker got it.';
comment on column relay.ledger.destination is 'Topic, queue or stream.';
comment on column relay.ledger.position is 'partition:offset, id in a stream, id in SQS, or jid; null = the answer was lost.';

create table relay.shadow_jobs (
  adoption text,
  id       bigint generated always as identity,
  source   regclass not null check (pg_catalog.has_any_column_privilege(source::oid, 'insert')),
  job      text not null,
  primary key (adoption, id)
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 2000, vacuum_truncate = off);
comment on table relay.shadow_jobs is 'New rows of native tables, until a relay has made their shadow copies.';
comment on column relay.shadow_jobs.source is 'The native table. Only a role that may insert jobs there can name it.';
comment on column relay.shadow_jobs.job is 'The row as text.';
