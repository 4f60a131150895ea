-- PostgreSQL counts the updates and deletes of a native table. Those that are not counted here are of native workers.
create table relay.own_changes (
  native  text,
  slot    uuid default gen_random_uuid(),
  changes bigint not null,
  primary key (native, slot)
) with (vacuum_truncate = off);
comment on table relay.own_changes is 'How many rows relays have updated or deleted in adopted tables: the sum of a table''s rows.';
comment on column relay.own_changes.native is 'Schema and name of the adopted table.';
comment on column relay.own_changes.slot is 'A relay that finds all rows locked adds one, so no relay waits for another.';
