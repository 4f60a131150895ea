-- Replace the newest reading. The first one of a minute also becomes the points of that minute, and removes old rows.
-- Rows that another process is deleting are left to it.
-- The commit waits for no synchronous standby. While that is away, no time-out ends such a wait: there would be no figures, and
-- each attempt would leave a session behind.
with stored as (
  insert into relay.figures (worker, exported, reading) values (%(worker)s, %(exported)s, %(reading)s::jsonb)
  returning read_at
), replaced as (
  delete from relay.figures
   where read_at in (select read_at from relay.figures for update skip locked)
), points as (
  insert into relay.figures_minutes
  select date_trunc('minute', stored.read_at, 'UTC'), p.*
    from stored
   cross join jsonb_to_recordset(%(points)s::jsonb)
           as p (sink text, due bigint, waiting bigint, dead bigint, oldest_due_seconds float8, delivered float8,
                 failed float8, latency_p50 float8, latency_p99 float8)
      on conflict do nothing
  returning 1
), old_points as (
  delete from relay.figures_minutes
   where ctid = any(array(select ctid from relay.figures_minutes
                           where minute < now() - interval '24 hours' and exists (table points) for update skip locked))
), old_tallies as (
  delete from relay.figures_tallies
   where ctid = any(array(select ctid from relay.figures_tallies
                           where told_at < now() - interval '2 minutes' and exists (table points) for update skip locked))
)
select extract(epoch from read_at)::float8 from stored, set_config('synchronous_commit', 'local', true)
