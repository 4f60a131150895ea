-- Messages wait for an unavailable destination.

alter table relay.outbox add column destination text;
comment on column relay.outbox.destination is
  'Unavailable destination that the message waits for (run_at is infinity), or that it probes (run_at is null).';
create index outbox_held on relay.outbox (sink, destination, id) where run_at = 'infinity' and destination is not null;

alter table relay.stuck_keys add column destination text;
comment on column relay.stuck_keys.destination is 'Unavailable destination of its first message; null = the message itself failed.';
create index stuck_keys_held on relay.stuck_keys (sink, destination, key_hash) where destination is not null;

create table relay.destinations (
  sink         text not null,
  destination  text not null check (octet_length(destination) <= 2000),
  reason       text not null,
  since        timestamptz not null default clock_timestamp(),
  retry_at     timestamptz,
  failures     integer not null default 1,
  primary key (sink, destination)
) with (fillfactor = 50, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
comment on table relay.destinations is 'Unavailable queues, topics and streams of sinks.';
comment on column relay.destinations.sink is 'Sink.';
comment on column relay.destinations.destination is 'Queue, topic or stream, as the sink names it.';
comment on column relay.destinations.since is 'Since when it is unavailable.';
