-- Statistics for the metrics and the dashboard.

create table relay.figures (
  read_at   timestamptz primary key default clock_timestamp(),
  worker    text not null,
  exported  boolean not null,
  reading   jsonb not null
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
comment on table relay.figures is 'The newest reading of the gauges of all sinks and of the database.';
comment on column relay.figures.read_at is 'When it was stored.';
comment on column relay.figures.exported is 'True: that process serves /metrics.';
comment on column relay.figures.reading is 'The figures, as the class Reading of relay.telemetry.figures describes them.';

create table relay.figures_minutes (
  minute              timestamptz not null,
  sink                text not null,
  due                 bigint not null,
  waiting             bigint not null,
  dead                bigint not null,
  oldest_due_seconds  float8 not null,
  delivered           float8 not null,
  failed              float8 not null,
  latency_p50         float8,
  latency_p99         float8,
  primary key (minute, sink)
);
comment on column relay.figures_minutes.minute is 'When the minute began.';
comment on column relay.figures_minutes.due is 'Messages that could be claimed.';
comment on column relay.figures_minutes.waiting is 'All other live messages.';
comment on column relay.figures_minutes.dead is 'Dead messages, without expired ones.';
comment on column relay.figures_minutes.oldest_due_seconds is 'Age of the oldest due message; 0 = there was none.';
comment on column relay.figures_minutes.delivered is 'Messages a second that all relays delivered in the minute before.';
comment on column relay.figures_minutes.latency_p50 is 'Median of the seconds from insert to acknowledgement; null = no delivery.';
comment on column relay.figures_minutes.latency_p99 is 'The same for the 99th percentile.';

create table relay.figures_tallies (
  told_at    timestamptz not null default clock_timestamp(),
  worker     text not null,
  sink       text not null,
  delivered  bigint not null,
  failed     bigint not null,
  latencies  bigint[] not null,
  primary key (told_at, worker, sink)
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 2000, vacuum_truncate = off);
comment on table relay.figures_tallies is 'What each relay did since its previous row, every few seconds. Kept for two minutes.';
comment on column relay.figures_tallies.worker is 'The relay.';
comment on column relay.figures_tallies.sink is 'The sink.';
comment on column relay.figures_tallies.delivered is 'Messages that the broker acknowledged.';
comment on column relay.figures_tallies.failed is 'Messages that were retried, held or given up.';
comment on column relay.figures_tallies.latencies is 'Delivered messages in each bucket of relay_delivery_latency_seconds.';
