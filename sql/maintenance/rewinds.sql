-- Detects lost commits, as after a failover or a restore. Each relay regularly commits a timestamp, its "witness", and remembers it. If the
-- relay later reads an older timestamp, commits were lost. Run by relay/maintenance/rewinds.py. Times are seconds since 1970.

-- name: witness
-- Update this relay's witness. Returns the previous timestamp, the new timestamp, and the server's start time, which identifies the server.
with written as (
  insert into relay.witnesses (worker) values (%(worker)s)
      on conflict (worker) do update set written_at = clock_timestamp()
  returning written_at
)
select (select date_part('epoch', w.written_at) from relay.witnesses w where w.worker = %(worker)s),
       date_part('epoch', written.written_at), date_part('epoch', pg_postmaster_start_time())
  from written

-- name: last_replayed
-- On a promoted standby, the time of the last replayed commit, by the old primary's clock. Null on other servers.
select date_part('epoch', pg_last_xact_replay_timestamp())

-- name: record
insert into relay.rewinds (worker, kept_until, known_until)
values (%(worker)s, to_timestamp(%(kept_until)s::float8), to_timestamp(%(known_until)s::float8))

-- name: delete_old_witnesses
delete from relay.witnesses
 where worker = any(array(select worker from relay.witnesses where written_at < now() - interval '30 days' for update skip locked))
