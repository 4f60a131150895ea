-- Unavailable destinations (a topic, a queue, a stream): their messages are parked, probed, and unparked.
-- Run by relay/claims/outages/parking.py and relay/maintenance/destinations.py.

-- name: park
-- Park messages until a probe of their destination succeeds. The attempt does not count. `ctids` are from lock_rows in
-- settle.sql. `keep_token` is the claim's token if the messages may have been delivered anyway.
update relay.outbox
   set run_at = 'infinity',
       prior_tokens = relay.add_token(prior_tokens, %(keep_token)s::uuid),
       destination = %(destination)s,
       last_error = %(reason)s
 where ctid = any(%(ctids)s)

-- name: mark_unavailable
-- Record that a destination is unavailable. Its backoff grows with each failed probe, and restarts if messages were `delivered` meanwhile.
-- If the messages were skipped rather than `refused`, no failure is counted. If nothing is `parked`, retry_at is null, and the sink's
-- circuit breaker sends the probes. `failures` is 0 for a destination that is only slow.
insert into relay.destinations as d (sink, destination, reason, failures, retry_at)
values (%(sink)s, %(destination)s, %(reason)s, %(failures)s,
        case when %(parked)s then clock_timestamp() + make_interval(secs => %(base)s::float8 * (0.5 + random() / 2)) end)
    on conflict (sink, destination) do update
   set reason = case when %(refused)s then excluded.reason else d.reason end,
       failures = case when not %(refused)s then d.failures
                       when d.failures = 0 or %(delivered)s then 1
                       when %(probe)s then least(d.failures, 2147483646) + 1
                       else d.failures end,
       retry_at = case when d.retry_at is null then excluded.retry_at
                       when not %(refused)s and d.failures = 0
                       then least(d.retry_at, clock_timestamp() + make_interval(secs => %(max)s::float8))
                       when not %(refused)s then d.retry_at
                       when d.failures = 0 or %(delivered)s
                       then clock_timestamp() + make_interval(secs => %(base)s::float8 * (0.5 + random() / 2))
                       when %(probe)s then clock_timestamp() + make_interval(secs =>
                         least(%(max)s::float8, %(base)s::float8 * power(2, least(d.failures, 60))) * (0.5 + random() / 2))
                       else d.retry_at end

-- name: lock
-- Lock a destination before unparking its messages. Read those in a later statement, because other transactions can park more until the
-- lock is held. The second column is true while a probe is under way: `reschedule` has then set retry_at beyond the maximum backoff.
select failures, coalesce(retry_at > clock_timestamp() + make_interval(secs => %(max)s::float8), false)
  from relay.destinations
 where sink = %(sink)s and destination = %(destination)s
   for update

-- name: lock_due
-- Lock destinations whose next probe is due, skipping those that another relay has locked.
select d.sink, d.destination, d.failures
  from relay.destinations d
 where d.retry_at <= now()
   and d.sink = any(array(select name from relay.sinks where paused_at is null and not resharding))
 order by d.retry_at
 limit %(destinations)s
   for update skip locked

-- name: lock_parked
-- Lock parked messages of a locked destination: the `oldest`, the `newest` below an id, and `random` ones, which are drawn as in
-- searches.sql. Locked rows are skipped, because an open transaction may be cancelling them.
with parked as not materialized (
  select o.id from relay.outbox o where o.sink = %(sink)s and o.destination = %(destination)s and o.run_at = 'infinity'
), sample_start as materialized (
  select first_row.id + floor(random() * (last_row.id - first_row.id + 1))::bigint as id
    from (select id from parked order by id limit 1) first_row
   cross join (select id from parked order by id desc limit 1) last_row
), random_ids as materialized (
  select sample.id
    from ((select id from parked where id >= (select id from sample_start) order by id limit %(sampled)s)
          union all
          (select id from parked where id < (select id from sample_start) order by id limit %(sampled)s)
          limit %(sampled)s) sample
   order by random()
   limit %(random)s
)
select * from (select o.id, o.ctid from relay.outbox o
                where o.sink = %(sink)s and o.destination = %(destination)s and o.run_at = 'infinity'
                order by o.id limit %(oldest)s for update skip locked) oldest
 union all
select * from (select o.id, o.ctid from relay.outbox o
                where o.sink = %(sink)s and o.destination = %(destination)s and o.run_at = 'infinity' and o.id < %(below)s
                order by o.id desc limit %(newest)s for update skip locked) newest
 union all
select random_row.*
  from random_ids
 cross join lateral (select o.id, o.ctid from relay.outbox o
                      where o.sink = %(sink)s and o.destination = %(destination)s and o.run_at = 'infinity' and o.id = random_ids.id
                      limit 1 for update skip locked) random_row

-- name: unpark
-- Unpark messages. They keep their `destination`, which marks them as probes, so relays send them instead of parking them again.
update relay.outbox
   set run_at = null, due_at = coalesce(due_at, created_at), returned_xid = pg_current_xact_id()::text::bigint
 where ctid = any(%(ctids)s)

-- name: lock_keys
-- As lock_parked, for stuck keys whose first message waits for a locked destination. That message's id is `upto` + 1. The random
-- keys are those from the hash `from` on, continued with the lowest hashes.
select * from (select k.upto + 1, k.sink, k.key_hash, k.key_digest from relay.stuck_keys k
                where k.sink = %(sink)s and k.destination = %(destination)s
                order by k.upto limit %(oldest)s for update skip locked) oldest
 union all
select * from (select k.upto + 1, k.sink, k.key_hash, k.key_digest from relay.stuck_keys k
                where k.sink = %(sink)s and k.destination = %(destination)s and k.upto < %(below)s::bigint - 1
                order by k.upto desc limit %(newest)s for update skip locked) newest
 union all
(select * from (select k.upto + 1, k.sink, k.key_hash, k.key_digest from relay.stuck_keys k
                 where k.sink = %(sink)s and k.destination = %(destination)s and k.key_hash >= %(from)s
                 order by k.key_hash limit %(random)s for update skip locked) from_start
  union all
 select * from (select k.upto + 1, k.sink, k.key_hash, k.key_digest from relay.stuck_keys k
                 where k.sink = %(sink)s and k.destination = %(destination)s and k.key_hash < %(from)s
                 order by k.key_hash limit %(random)s for update skip locked) wrapped_around
  limit %(random)s)

-- name: reschedule
-- Schedule the next probe of a locked destination. If messages were unparked, their settle normally does that, and the minute is only a
-- fallback in case they are deleted by hand. If all messages were locked, try again in a second. If no messages wait, delete the
-- destination's row.
with backlog as (
  select exists (select from relay.outbox o
                  where o.sink = %(sink)s and o.destination = %(destination)s and o.run_at = 'infinity')
      or exists (select from relay.stuck_keys k where k.sink = %(sink)s and k.destination = %(destination)s) as has_messages
), rescheduled as (
  update relay.destinations
     set retry_at = clock_timestamp() + case when %(unparked)s > 0 then interval '1 minute' else interval '1 second' end,
         failures = case when %(works)s then 0 else failures end
   where sink = %(sink)s and destination = %(destination)s and (%(unparked)s > 0 or (select has_messages from backlog))
  returning destination
)
delete from relay.destinations
 where sink = %(sink)s and destination = %(destination)s and not exists (select from rescheduled)

-- name: register_orphans
-- Insert the missing row of a destination that has parked messages or keys, as after a change by hand, so that it is probed.
-- The search costs one index probe for each destination, not for each message.
with recursive parked as (
  (select o.sink, o.destination
     from relay.outbox o
    where o.run_at = 'infinity' and o.destination is not null
    order by o.sink, o.destination
    limit 1)
  union all
  select later.sink, later.destination
    from parked
   cross join lateral (
         select o.sink, o.destination
           from relay.outbox o
          where o.run_at = 'infinity' and o.destination is not null and (o.sink, o.destination) > (parked.sink, parked.destination)
          order by o.sink, o.destination
          limit 1) later
), stuck as (
  (select k.sink, k.destination from relay.stuck_keys k where k.destination is not null order by 1, 2 limit 1)
  union all
  select later.sink, later.destination
    from stuck
   cross join lateral (
         select k.sink, k.destination
           from relay.stuck_keys k
          where k.destination is not null and (k.sink, k.destination) > (stuck.sink, stuck.destination)
          order by 1, 2
          limit 1) later
)
insert into relay.destinations as d (sink, destination, reason, retry_at)
select sink, destination, 'not known: it is tried', now()
  from (table parked union table stuck) parked
 where not exists (select from relay.destinations k
                    where k.sink = parked.sink and k.destination = parked.destination and k.retry_at is not null)
    on conflict (sink, destination) do update set retry_at = coalesce(d.retry_at, excluded.retry_at)

-- name: working
-- The slow destinations: they work, but lack the capacity for all their messages at once. Their parked messages (the overflow) count as
-- due. Names in parentheses are pools of destinations, and are excluded because their messages may never be accepted.
select d.sink, d.destination from relay.destinations d where d.failures = 0 and not starts_with(d.destination, '(')

-- name: wait_reason
-- Why a message waits for the row `d` of relay.destinations.
case when (d.sink, d.destination) in ({claims/destinations/working}) then 'its destination works, and has no room for it yet'
     else 'its destination is unavailable: ' || d.reason end

-- name: is_surplus
-- Whether the outbox row `o` is parked for a slow destination, either individually or with its key.
o.run_at = 'infinity'
and (o.sink, coalesce(o.destination,
                      (select k.destination from relay.stuck_keys k
                        where k.sink = o.sink and k.key_hash = relay.hash_of(o.key, null) and k.key = o.key))) in ({claims/destinations/working})

-- name: surplus
-- One row for each message that is parked individually for a slow destination.
select d.sink
  from ({claims/destinations/working}) d
 cross join lateral (select from relay.outbox o
                      where o.sink = d.sink and o.destination = d.destination and o.run_at = 'infinity' offset 0) parked

-- name: keyed_surplus
-- One row for each message that is parked because its key waits for a slow destination.
select d.sink
  from ({claims/destinations/working}) d
 cross join lateral (select k.key_hash, k.key from relay.stuck_keys k where k.sink = d.sink and k.destination = d.destination offset 0) k
 cross join lateral (select from relay.outbox o
                      where o.sink = d.sink and relay.hash_of(o.key, null) = k.key_hash and o.key = k.key and o.run_at = 'infinity'
                        and o.hold is null and o.destination is null
                     offset 0) parked

-- name: oldest_surplus
-- For each slow destination, the time at which its first parked message became due, or null if it has none.
select d.sink,
       least((select greatest(o.due_at, o.created_at, 'epoch')
                from relay.outbox o
               where o.sink = d.sink and o.destination = d.destination and o.run_at = 'infinity'
               order by o.id
               limit 1),
             (select greatest(o.due_at, o.created_at, 'epoch')
                from (select k.key_hash, k.key from relay.stuck_keys k
                       where k.sink = d.sink and k.destination = d.destination order by k.upto limit 1) k
               cross join lateral (
                     select o.due_at, o.created_at from relay.outbox o
                      where o.sink = d.sink and relay.hash_of(o.key, null) = k.key_hash and o.key = k.key and o.run_at = 'infinity'
                      order by o.id
                      limit 1) o)) as due_at
  from ({claims/destinations/working}) d

-- name: counts
-- Count the messages that wait for each unavailable destination, up to `most`. A sink with a single destination parks nothing, so its ready
-- messages are counted. If there are more than `destinations` rows, the oldest of each sink come first, so that no sink crowds out another.
-- A null limit means no limit.
select d.sink, d.destination, d.reason, extract(epoch from clock_timestamp() - d.since)::float8,
       case when d.retry_at is null
            then coalesce((%(ready)s::text::jsonb ->> d.sink)::bigint,
                          (select count(*) from (select from relay.outbox o
                                                  where o.sink = d.sink and o.run_at is null limit %(most)s) ready))
            else (select count(*) from (select from relay.outbox o
                                         where o.sink = d.sink and o.destination = d.destination and o.run_at = 'infinity'
                                         limit %(most)s) parked)
               + (select count(*)
                    from (select
                            from relay.stuck_keys k
                           cross join lateral (
                                 select from relay.outbox o
                                  where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.key = k.key
                                    and o.run_at = 'infinity'
                                  limit %(most)s) waiting
                           where k.sink = d.sink and k.destination = d.destination
                           limit %(most)s) behind_keys)
       end
  from (select d.*
          from relay.destinations d
         where d.failures > 0 and exists (select from relay.sinks s where s.name = d.sink)
         order by row_number() over (partition by d.sink order by d.since, d.destination), d.sink
         limit %(destinations)s) d
 order by d.sink, d.since, d.destination
