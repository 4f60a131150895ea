-- Relays count their own changes of adopted tables.

create table relay.own_changes (
  native  text,
  slot    uuid default gen_random_uuid(),
  changes bigint not null,
  primary key (native, slot)
) with (vacuum_truncate = off);
comment on column relay.own_changes.native is 'Schema and name of the adopted table.';
comment on column relay.own_changes.slot is 'A relay that finds all rows locked adds one, so no relay waits for another.';
