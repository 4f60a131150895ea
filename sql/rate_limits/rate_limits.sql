-- The `rate` and `window` of a sink, shared by all relays through relay.paces. Run by relay/rate_limits/.
--
-- relay.paces has one row per sink. Before a worker sends a batch, it calls `take`, which enforces both limits:
--
-- - The rate is a token bucket. `tokens` is the number of messages that could be sent at `tokens_at`. It refills at `rate`, or at
--   `slowed_to` while the sink recovers from an outage or from throttling.
-- - The window limits the messages that wait in the broker. `taken` counts all messages that were ever allowed, and `consumed` those that
--   have left the broker, so their difference estimates the broker's backlog. One relay at a time measures the real backlog, between
--   `begin_read` and `end_read`, and corrects `consumed`.

-- name: begin
insert into relay.paces (sink) select name from relay.sinks where name = %(sink)s on conflict do nothing

-- name: row
-- Find the row of relay.paces for `target_sink.sink`. The row is updated constantly, so its dead index entries pile up while an old
-- snapshot blocks vacuum. The live entry is usually the last, so scan backwards. The comparison uses "<=", because with "=" the planner
-- would drop the ORDER BY.
select * from (select p.ctid as row_ctid, p.* from relay.paces p where p.sink <= target_sink.sink order by p.sink desc limit 1) last
 where last.sink = target_sink.sink

-- name: own_row
select p.* from (select %(sink)s::text as sink) target_sink cross join lateral ({rate_limits/rate_limits/row}) p

-- name: locked_ctids
-- Lock the row `p`, and return two ctids for an UPDATE: the version in our snapshot, and the newest version. They differ after a concurrent
-- update. Both are needed, because PostgreSQL finds the row by the first ctid, and then rechecks the WHERE clause against the newest
-- version.
array[p.row_ctid,
      (select newest.ctid from relay.paces newest where newest.sink <= p.sink order by newest.sink desc limit 1 for no key update)]

-- name: state
-- The rate and window state of these sinks. Writes nothing, so a relay that is idle or waits costs no WAL.
select p.sink, rate, slowed_to, tokens, greatest(extract(epoch from clock_timestamp() - tokens_at), 0)::float8,
       state, taken - consumed, depth_limit, depth, age, memory,
       extract(epoch from clock_timestamp() - answered_at)::float8,
       failure, extract(epoch from clock_timestamp() - failed_since)::float8
  from unnest(%(sinks)s::text[]) as target_sink (sink)
 cross join lateral ({rate_limits/rate_limits/row}) p

-- name: take
select from relay.take_allowance(%(sink)s, %(messages)s::integer, %(rate)s::float8, %(burst)s::float8, %(slow_start)s::float8, %(window)s,
                                 %(depth)s::integer, %(shares)s::json, %(after)s::bigint) as allowance (is_allowed)
 where is_allowed

-- name: close_blind
-- A window is 'blind' when it has stopped limiting sends, because the broker's load could not be read. If sends fail too, the broker is
-- down. Close the window in that case, so that the load is read again before sending resumes.
update relay.paces set state = 'unread', failed_since = null where sink = %(sink)s and state = 'blind'

-- name: slow_down
-- Lower the rate, and return the new rate. After an outage, it restarts at `slowest`. Throttling by the broker halves it, but at most once
-- a second, because all workers report the same throttling. relay.take_allowance scales the burst with the rate.
update relay.paces
   set slowed_to = greatest(%(slowest)s, case when %(throttled)s then least(slowed_to, %(rate)s) / 2 end),
       slowed_at = clock_timestamp()
 where sink = %(sink)s and not (%(throttled)s and coalesce(slowed_at > clock_timestamp() - interval '1 second', false))
returning slowed_to

-- name: is_read_due
coalesce(asked_at not between clock_timestamp() - make_interval(secs => %(every)s) and clock_timestamp(), true)

-- name: begin_read
-- Elect this relay to read the broker's load. Returns no row if another relay has done so in the last `every` seconds.
-- The result is the number of messages whose sends have ended: all that were ever allowed (`taken`), minus those that are still claimed and
-- so may be in flight. Both numbers must come from one snapshot, whereas "returning taken" could be newer than the claims.
update relay.paces
   set asked_at = clock_timestamp()
 where ctid = any((select {rate_limits/rate_limits/locked_ctids} from ({rate_limits/rate_limits/own_row}) p
                    where {rate_limits/rate_limits/is_read_due})::tid[])
   and {rate_limits/rate_limits/is_read_due}
returning (select old_row.taken from ({rate_limits/rate_limits/own_row}) old_row)
          - (select coalesce(sum(cardinality(c.ids)), 0) from ({maintenance/floors/claims}) c where c.sink = %(sink)s collate "C")

-- name: end_read
-- Store the broker's load. `arrived` is the result of begin_read. Of those messages, `depth` still wait in the broker, and the rest count
-- as consumed.
with load as (
  select greatest(extract(epoch from clock_timestamp())::float8 - %(oldest)s::float8, 0) as age
)
update relay.paces
   set consumed = %(arrived)s::bigint - %(depth)s::bigint, depth_limit = %(depth_limit)s, depth = %(depth)s::bigint,
       age = case when %(age_limit)s::float8 is not null then load.age end, memory = %(memory)s::float8,
       state = case when load.age > %(age_limit)s::float8 then 'too old'
                    when %(memory)s::float8 > %(memory_limit)s::float8 then 'no memory'
                    else 'read' end,
       answered_at = clock_timestamp(), failure = null, failed_since = null
  from load
 where ctid = any((select {rate_limits/rate_limits/locked_ctids} from ({rate_limits/rate_limits/own_row}) p)::tid[])

-- name: fail_read
-- Record a failed read of the broker's load. The window keeps its state, until it turns 'blind' after `open_after` seconds of failures. If
-- the previous read is more than `valid` seconds old, the state is outdated and is reset.
update relay.paces
   set (state, failed_since) = (
         select case when not recent then 'unread'
                     when failed_since <= clock_timestamp() - make_interval(secs => %(open_after)s) then 'blind'
                     else state end,
                coalesce(case when recent then failed_since end, clock_timestamp())
           from (select coalesce(answered_at > clock_timestamp() - make_interval(secs => %(valid)s), false) as recent) last),
       answered_at = clock_timestamp(), failure = %(failure)s
 where ctid = any((select {rate_limits/rate_limits/locked_ctids} from ({rate_limits/rate_limits/own_row}) p)::tid[])
