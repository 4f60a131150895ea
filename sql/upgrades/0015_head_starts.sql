-- Head starts.

create table relay.head_starts (
  adoption text primary key,
  share    smallint not null check (share between 0 and 100),
  ends     timestamptz[] not null
) with (vacuum_truncate = off);
comment on table relay.head_starts is 'Until when relays reserve the new jobs of a share. Producers read it in a trigger.';
