-- The `rate` and `window` of a sink, shared by all relays through relay.paces. Run by relay/rate_limits/.

-- name: begin
insert into relay.paces (sink) select name from relay.sinks where name = %(sink)s on conflict do nothing

-- name: row
-- The row of the sink `asked.sink`. Beside an old snapshot, the index has an entry for each page of its dead versions. The newest is
-- usually the last, so the scan goes backwards. With "=", the planner would ignore that order.
select * from (select p.ctid as place, p.* from relay.paces p where p.sink <= asked.sink order by p.sink desc limit 1) last
 where last.sink = asked.sink

-- name: own_row
select p.* from (select %(sink)s::text as sink) asked cross join lateral ({rate_limits/rate_limits/row}) p

-- name: places
-- The two ctids by which an update finds the row `p`: that of its snapshot, and the newest, which it locks. They differ if another
-- relay has changed the row meanwhile. The update then goes on to the newest version, and tests its condition again there.
array[p.place, (select newest.ctid from relay.paces newest where newest.sink <= p.sink order by newest.sink desc limit 1 for no key update)]

-- name: state
-- The rate and window state of these sinks. Writes nothing, so a relay that is idle or waits costs no WAL.
select p.sink, rate, slowed_to, tokens, greatest(extract(epoch from clock_timestamp() - tokens_at), 0)::float8,
       state, taken - consumed, depth_limit, depth, age, memory,
       extract(epoch from clock_timestamp() - answered_at)::float8,
       failure, extract(epoch from clock_timestamp() - failed_since)::float8
  from unnest(%(sinks)s::text[]) as asked (sink)
 cross join lateral ({rate_limits/rate_limits/row}) p

-- name: take
select from relay.take_allowance(%(sink)s, %(messages)s::integer, %(rate)s::float8, %(burst)s::float8, %(slow_start)s::float8, %(window)s,
                                 %(depth)s::integer, %(shares)s::json, %(after)s::bigint) as taken (is_allowed)
 where is_allowed

-- name: close_blind
-- Close a window that has failed open. Sends fail too, so this is an outage: when the broker is back, it is polled before it gets anything.
update relay.paces set state = 'unread', failed_since = null where sink = %(sink)s and state = 'blind'

-- name: slow_down
-- After an outage the rate begins at its slowest. Throttling halves it, once a second: all workers meet the same trouble. The burst shrinks
-- with the rate (see `take`). Returns the new rate.
update relay.paces
   set slowed_to = greatest(%(slowest)s, case when %(throttled)s then least(slowed_to, %(rate)s) / 2 end),
       slowed_at = clock_timestamp()
 where sink = %(sink)s and not (%(throttled)s and coalesce(slowed_at > clock_timestamp() - interval '1 second', false))
returning slowed_to

-- name: is_read_due
coalesce(asked_at not between clock_timestamp() - make_interval(secs => %(every)s) and clock_timestamp(), true)

-- name: begin_read
-- Elect this relay to poll the broker this second; no row if another relay did. Returns how many of the messages taken so far can no longer
-- arrive after the read has begun. A batch is taken only while its claim stands, so these are all but those that claims have. Both numbers
-- are from the statement's snapshot: "returning taken" could be newer than the claims.
update relay.paces
   set asked_at = clock_timestamp()
 where ctid = any((select {rate_limits/rate_limits/places} from ({rate_limits/rate_limits/own_row}) p where {rate_limits/rate_limits/is_read_due})::tid[])
   and {rate_limits/rate_limits/is_read_due}
returning (select before.taken from ({rate_limits/rate_limits/own_row}) before)
          - (select coalesce(sum(cardinality(c.ids)), 0) from ({maintenance/floors/claims}) c where c.sink = %(sink)s collate "C")

-- name: end_read
-- Store the broker's load. Of the messages that had arrived before the read, all but its depth are consumed.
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
 where ctid = any((select {rate_limits/rate_limits/places} from ({rate_limits/rate_limits/own_row}) p)::tid[])

-- name: fail_read
-- Record a failed poll. The window keeps its state, and fails open after `open_after` seconds of failures. A state from before a period in
-- which no relay polled is discarded.
update relay.paces
   set (state, failed_since) = (
         select case when not recent then 'unread'
                     when failed_since <= clock_timestamp() - make_interval(secs => %(open_after)s) then 'blind'
                     else state end,
                coalesce(case when recent then failed_since end, clock_timestamp())
           from (select coalesce(answered_at > clock_timestamp() - make_interval(secs => %(valid)s), false) as recent) last),
       answered_at = clock_timestamp(), failure = %(failure)s
 where ctid = any((select {rate_limits/rate_limits/places} from ({rate_limits/rate_limits/own_row}) p)::tid[])
