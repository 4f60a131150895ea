-- Measures how many rows a mover may add to the outbox. See relay/adopt/polling/backpressure.py.

-- name: newest
-- The ready and claimed messages of the sink `s`. No index covers an adoption's messages, so this reads the newest messages of
-- each shard, which include the mover's latest batches.
select newest.*
  from ({maintenance/floors/shards}) slice
 cross join lateral (select w.headers ->> 'adopted_from' = %(adoption)s as is_ours from relay.outbox w
                      where w.sink = s.name and w.shard = slice.shard and w.run_at is null and w.id > slice.after
                      order by w.id desc limit %(most)s::bigint + %(others)s) newest
 limit %(most)s::bigint + 10 * %(others)s::bigint

-- name: buffers
-- The fields of `Buffer`, for each sink that the adoption can feed.
select s.name, buffer_counts.*, (select coalesce(sum(cardinality(c.ids)), 0) from ({maintenance/floors/claims}) c where c.sink = s.name),
       s.paused_at is not null
  from relay.sinks s
 cross join lateral (select count(*) filter (where o.is_ours), count(*) from ({adopt/polling/backpressure/newest}) o) buffer_counts
 where s.name = %(sink)s or %(sink)s::text is null and s.name in (select r.sink from relay.routes r)

-- name: parked
-- Counts the adoption's messages that are parked or wait for a retry. Also returns the total number of messages read.
select count(*) filter (where o.headers ->> 'adopted_from' = %(adoption)s), count(*)
  from ((select w.headers from relay.outbox w
          where w.sink = any (array(select s.name from relay.sinks s where %(sink)s::text is null or s.name = %(sink)s))
            and w.run_at = 'infinity'
          limit 10 * %(most)s::bigint)
        union all
        (select case when w.last_error is not null then w.headers end from relay.outbox w
          where w.run_at >= {maintenance/floors/due_from} and w.run_at < 'infinity'
          order by w.run_at limit 10 * %(most)s::bigint)) o
