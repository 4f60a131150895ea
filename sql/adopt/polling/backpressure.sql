-- Measures how many rows a mover may add to the outbox. See relay/adopt/polling/backpressure.py.

-- name: newest
-- The ready and claimed messages of the sink `s`. No index covers an adoption's messages, so this reads the newest messages of
-- each shard, which include the mover's latest batches.
select newest.*
  from ({maintenance/floors/shards}) slice
 cross join lateral (select w.headers ->> 'adopted_from' = %(adoption)s as is_ours, w.kind, w.key from relay.outbox w
                      where w.sink = s.name and w.shard = slice.shard and w.run_at is null and w.id > slice.after
                      order by w.id desc limit %(most)s::bigint + %(others)s) newest
 limit %(most)s::bigint + 10 * %(others)s::bigint

-- name: buffers
-- The fields of `Buffer`, for each sink that the adoption can feed.
select s.name, buffer_counts.*, (select coalesce(sum(cardinality(c.ids)), 0) from ({maintenance/floors/claims}) c where c.sink = s.name)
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

-- name: keys_and_kinds
-- The distinct keys and kinds of the adoption's messages in `sinks`. Each is null if there are more than `few`.
select case when count(distinct o.key) <= %(few)s then array_agg(distinct coalesce(o.key, '')) end,
       case when count(distinct o.kind) <= %(few)s then array_agg(distinct o.kind) end
  from relay.sinks s
 cross join lateral ({adopt/polling/backpressure/newest}) o
 where s.name = any (%(sinks)s::text[]) and o.is_ours

-- name: rows_to_reach
-- Returns how many rows must move, in the table's order, to reach up to `wanted` rows that could be sent now. A row could be sent
-- if its key or kind is not buffered, or if it goes to one of the `open` sinks. A row whose kind matches no route counts too,
-- because its translated kind may match one.
select coalesce(max(sendable.ordinal), 0)
  from (select due.ordinal
          from (select s.kind, s.key, row_number() over () as ordinal
                  from (
{sample}
) s
                 where (s.run_at is null or s.run_at <= now()) and s.id <> all (%(skipped)s::text[])) due
         where coalesce(due.key, '') <> all (%(buffered_keys)s::text[])
            or due.kind <> all (%(buffered_kinds)s::text[])
            or cardinality(%(open)s::text[]) > 0
               and (due.kind collate "C" like any (array(select r.kind_like from relay.routes r where r.sink = any (%(open)s::text[])))
                    or due.kind collate "C" not like all (array(select r.kind_like from relay.routes r)))
         limit %(wanted)s) sendable
