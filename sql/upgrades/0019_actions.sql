-- Actions of the dashboard.

create table relay.actions (
  id           bigint generated always as identity primary key,
  name         text not null,
  filter       jsonb not null,
  chosen       jsonb not null,
  counted      integer not null,
  is_exact     boolean not null,
  person       text not null,
  reason       text,
  counted_at   timestamptz not null default clock_timestamp(),
  confirmed_at timestamptz,
  runner       uuid,
  changed_at   timestamptz not null default clock_timestamp(),
  outcome      jsonb not null default '{}',
  error        text,
  finished_at  timestamptz
);
comment on table relay.actions is 'Actions of the dashboard: counted, confirmed, running or finished. Kept for 30 days.';
comment on column relay.actions.id is 'Its number.';
comment on column relay.actions.name is 'Such as "requeue".';
comment on column relay.actions.filter is 'What the operator asked for.';
comment on column relay.actions.counted is 'How many things matched; the count stops at 10,001.';
comment on column relay.actions.is_exact is 'False: the count stopped early, so there may be more.';
comment on column relay.actions.person is 'The user of the dashboard who asked for it.';
comment on column relay.actions.reason is 'Why, in the words of the operator.';
comment on column relay.actions.counted_at is 'When it was counted.';
comment on column relay.actions.confirmed_at is 'When it was confirmed; null: nothing was changed.';
comment on column relay.actions.runner is 'Token of the thread that runs it. A thread that finds another token stops.';
comment on column relay.actions.changed_at is 'When it last made progress.';
comment on column relay.actions.error is 'Why it stopped.';
comment on column relay.actions.finished_at is 'When nothing was left to do.';
