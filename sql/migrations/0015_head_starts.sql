-- Head starts: a trigger on the native table keeps new jobs of a cut-over's share from native workers for a moment.
create table relay.head_starts (
  adoption text primary key,
  share    smallint not null check (share between 0 and 100),
  ends     timestamptz[] not null
) with (vacuum_truncate = off);
comment on table relay.head_starts is 'Until when relays reserve the new jobs of a share. Producers read it in a trigger.';
comment on column relay.head_starts.share is 'Percentage of the jobs. It follows a lower share only after the last end.';
comment on column relay.head_starts.ends is
  'The latest first: a new job gets it as its time. A job with exactly one of these times is due for relays at once.';
