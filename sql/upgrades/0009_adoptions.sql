-- Relays report their adoptions.

alter table relay.relays add column adoptions jsonb;
comment on column relay.relays.adoptions is
  'Adoptions: name to {library, table, sink, moved: jobs since it began, staying: jobs that cannot be moved, by kind and '
  'reason, waits: why it moves nothing now, or null}.';
