-- Samples of running cut-overs.

create table relay.cutover_samples (
  adoption       text,
  at             timestamptz default clock_timestamp(),
  share          smallint not null,
  written        bigint not null,
  moved          bigint not null,
  native_waiting bigint not null,
  native_due     bigint not null,
  relay_due      bigint not null,
  primary key (adoption, at)
);
comment on table relay.cutover_samples is 'Counts of running cut-overs, taken by relays up to four times a minute. Kept for a day.';
comment on column relay.cutover_samples.written is 'Jobs written to the native table so far, by the server''s statistics.';
comment on column relay.cutover_samples.moved is 'Jobs that relays have moved since the first sample.';
comment on column relay.cutover_samples.native_waiting is 'Due and scheduled jobs in the native table.';
comment on column relay.cutover_samples.relay_due is 'Due messages of the adoption in the outbox.';
