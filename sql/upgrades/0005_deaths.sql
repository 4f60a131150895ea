-- Crashes are counted, and messages that had already arrived are noted.

alter table relay.outbox add column deaths smallint;
alter table relay.dead add column deaths smallint;
comment on column relay.dead.deaths is 'As in relay.outbox.';

create table relay.arrived (
  id          bigint primary key,
  sink        text not null,
  message_id  uuid not null,
  found_at    timestamptz not null default clock_timestamp()
);
comment on table relay.arrived is
  'Messages that were not sent again, because the broker had them from an earlier claim. Kept for a day.';
comment on column relay.arrived.id is 'The id that it had in relay.outbox.';
comment on column relay.arrived.sink is 'Where it had arrived.';
comment on column relay.arrived.message_id is 'As in relay.outbox.';
