-- Hand-overs between ordered sinks.

create table relay.handovers (
  id         bigint primary key,
  old_sink   text not null,
  old_kinds  text[] not null,
  new_sink   text not null,
  new_kinds  text[] not null,
  reason     text not null,
  buckets    smallint[] not null,
  unsent     smallint[] not null,
  since      timestamptz not null default clock_timestamp(),
  changed_at timestamptz not null default clock_timestamp()
);
comment on table relay.handovers is 'Buckets whose messages wait in a new sink for earlier ones in the old sink.';
comment on column relay.handovers.id is 'Messages with a lower id went by the old routes, all later ones by the new.';
comment on column relay.handovers.changed_at is 'When a bucket last stopped waiting.';

alter table relay.sinks add column awaits_consumers boolean not null default false;
comment on column relay.sinks.awaits_consumers is 'True: a hand-over from this sink also waits for its consumer groups.';
