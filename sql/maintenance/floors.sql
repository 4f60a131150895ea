-- A floor is the id or time at which a maintenance or statistics scan starts, so that it skips the dead index entries below. See
-- relay/maintenance/floors.py.

-- name: of_sink
-- The floor of the sink `s`: the id up to which it has no ready message. The stored floor is lowered if an older message has become ready
-- again.
(select r.id from relay.returned_after(s.name, %(server)s::timestamptz, %(since)s::bigint, %(older_xids)s::bigint[],
                                       coalesce((%(floors)s::text::jsonb ->> s.name)::bigint, 0)) r)

-- name: shards
-- Each shard of the sink `s`, with the floor as `after`.
select shard, floor.after from (select {maintenance/floors/of_sink} as after offset 0) floor
 cross join generate_series(0, greatest(s.shards - 1, 0)) as shard

-- name: claims
select c.token, c.sink, c.ids, c.created_xid
  from relay.open_claims(%(server)s::timestamptz, %(since)s::bigint, %(older_xids)s::bigint[]) c

-- name: due_from
to_timestamp(%(due_from)s::float8 - 0.001)

-- name: due_until
-- When floors are in use, search only as far ahead as a relay sleeps, because cancelled messages leave dead index entries at future times.
case when %(server)s::timestamptz is null then 'infinity' else now() + interval '2 seconds' end

-- name: raise
-- Compute new floors, no higher than the horizon `last_id` and `last_time`. The columns are:
-- - The floors for each sink's ids, for due times, and for expiry times.
-- - The next scan bound: the server's start time, the snapshot's xmax, and the older transactions that are running or have a claim.
-- - The seconds that this statement has taken.
-- - The id and time for the next horizon, and the writers that must finish before that horizon is safe.
select (select json_object_agg(s.name, least(%(last_id)s::bigint,
                 (select min((select o.id - 1 from relay.outbox o
                               where o.sink = s.name and o.shard = slice.shard and o.run_at is null and o.id > slice.after
                               order by o.id limit 1))
                    from ({maintenance/floors/shards}) slice)))
          from relay.sinks s),
       least(%(last_time)s::float8,
             (select date_part('epoch', o.run_at) from relay.outbox o
               where o.run_at >= {maintenance/floors/due_from} and o.run_at <= now() and o.run_at < 'infinity' order by o.run_at limit 1),
             (select date_part('epoch', k.retry_at) from relay.stuck_keys k
               where k.retry_at >= {maintenance/floors/due_from} and k.retry_at <= now() order by k.retry_at limit 1)),
       least(%(last_time)s::float8,
             (select date_part('epoch', o.expires_at) from relay.outbox o where {maintenance/maintenance/is_expired} order by o.expires_at limit 1)),
       pg_postmaster_start_time()::text, pg_snapshot_xmax(pg_current_snapshot())::text::bigint,
       array(select xid from (select pg_snapshot_xip(pg_current_snapshot())::text::bigint
                               union select c.created_xid from ({maintenance/floors/claims}) c) open_xids (xid)
              where xid < pg_snapshot_xmax(pg_current_snapshot())::text::bigint),
       date_part('epoch', clock_timestamp() - scan_start.at),
       coalesce(pg_sequence_last_value('relay.outbox_id_seq'), 0), date_part('epoch', clock_timestamp()),
       array(select w.virtualtransaction from ({claims/claims/writers}) w)
  from (select clock_timestamp() as at offset 0) scan_start
