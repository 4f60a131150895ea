-- The audit log.

create table relay.audit (
  id       bigint generated always as identity primary key,
  at       timestamptz not null default clock_timestamp(),
  role     text not null default session_user,
  os_user  text not null,
  host     text not null,
  run      uuid not null,
  command  text not null,
  filter   jsonb not null,
  changed  bigint not null check (changed > 0),
  reason   text,
  -- More than a command line holds. A worker cannot delete a row that is too large to list.
  constraint listable check (octet_length(filter::text) <= 8000000
                             and octet_length(os_user || host || command || coalesce(reason, '')) <= 200000)
);
comment on table relay.audit is 'Changes by operators, one row a transaction.';
comment on column relay.audit.id is 'Order of the changes.';
comment on column relay.audit.at is 'When it was changed.';
comment on column relay.audit.role is 'Database role that was logged in.';
comment on column relay.audit.run is 'The same in all rows of one run of a command.';
comment on column relay.audit.command is 'Such as "relay dead requeue".';
comment on column relay.audit.filter is 'Its arguments and options.';
comment on column relay.audit.changed is 'How many messages, keys, sinks or routes this transaction changed.';
comment on column relay.audit.reason is 'Why, in the words of the operator.';
