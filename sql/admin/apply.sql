-- `relay apply`: sinks and routes of the configuration are written to the database.

-- name: connection_limit
-- Returns the connection limit for ordinary roles, the number of relays of this database, and the numbers of relays and relay connections
-- in the server's other databases. Those relays are counted by their maintenance sessions, whose names any role can see.
select current_setting('max_connections')::integer - current_setting('superuser_reserved_connections')::integer
       - coalesce(current_setting('reserved_connections', true)::integer, 0),
       (select count(*) from relay.live_relays),
       count(*) filter (where starts_with(a.application_name, 'outbox-relay maintenance ')), count(*)
  from pg_stat_activity a
 where a.datname <> current_database() and starts_with(a.application_name, 'outbox-relay ')

-- name: configured_sinks
select name, shards, max_attempts, hand_over, strict, awaits_consumers, extract(epoch from history)::float8, fair_by, service
  from relay.sinks

-- name: configured_routes
select kind, sink, lo, hi from relay.routes

-- name: sink_messages
-- Count a sink's pending and dead messages. Writers may be blocked meanwhile, so this must be quick. The condition on the state is always
-- true, but lets the planner use outbox_by_state and skip the messages of other sinks.
select (select count(*) from relay.outbox where sink = %(sink)s and run_at is null)
         + (select count(*) from relay.outbox
             where sink = %(sink)s and (run_at is not null) is true
               and {admin/messages/waiting_state} = any('{later,retrying,keyed,held}')),
       (select count(*) from relay.dead where sink = %(sink)s)

-- name: left_behind
-- Count the messages of `sink` that match one of its old routes but none of its new routes. They are grouped by the old pattern, and by the
-- sink that the new routes select. That sink is null if no route matches, or if all matching sinks already got a copy.
-- The last two columns say whether any message was fanned out, and to which sinks. Stored consumer failures are excluded, because they were
-- never routed.
with routes as materialized (
  select route_set.is_new, r.*, relay.like_of(r.kind) as kind_like
    from (values (false, %(old)s::json), (true, %(new)s::json)) as route_set (is_new, routes)
   cross join json_to_recordset(route_set.routes) as r (kind text, sink text, lo smallint, hi smallint)
), message_counts as (
  select kind, bucket, coalesce(copies > 1, false) as has_copies, count(*) filter (where not is_dead) as messages,
         count(*) filter (where is_later) as scheduled, count(*) filter (where is_dead) as dead
    from (select o.kind, relay.bucket_of(o.key, o.dedupe_key, o.message_id) as bucket, o.copies, false as is_dead,
                 o.run_at < 'infinity' and o.last_error is null as is_later
            from ({admin/messages/of_sink}) o
           where {admin/messages/failure_source} is null
           union all
          select o.kind, relay.bucket_of(o.key, o.dedupe_key, o.message_id), o.copies, true, false
            from relay.dead o
           where o.sink = %(sink)s and {admin/messages/failure_source} is null) sink_messages
   group by 1, 2, 3
), routed as (
  select c.*, route_match.*
    from message_counts c
   cross join lateral (
         select min(r.kind) filter (where not r.is_new and r.sink = %(sink)s) as pattern,
                coalesce(array_agg(r.sink) filter (where not r.is_new and c.bucket between r.lo and r.hi - 1), '{}') as old_sinks,
                coalesce(array_agg(r.sink) filter (where r.is_new and c.bucket between r.lo and r.hi - 1), '{}') as new_sinks
           from routes r
          where c.kind like r.kind_like) route_match
   where route_match.pattern is not null and %(sink)s <> all(route_match.new_sinks)
)
select pattern,
       (select s from unnest(new_sinks) s where not has_copies or s <> all(old_sinks) order by s = any(old_sinks), s limit 1),
       sum(messages)::bigint, sum(scheduled)::bigint, sum(dead)::bigint, bool_or(has_copies and messages > 0),
       array(select distinct s from routed r, unnest(r.old_sinks) s where r.pattern = routed.pattern and r.has_copies)
  from routed
 group by 1, 2
 order by 1, 2

-- name: history
-- Count all messages in a sink's history, and those that a retention of `seconds` would delete. A null retention deletes all.
select coalesce(sum(cardinality(ids)), 0),
       coalesce(sum(cardinality(ids)) filter (where (delivered_at + make_interval(secs => %(seconds)s) > now()) is not true), 0)
  from relay.history_batches
 where sink = %(sink)s

-- name: replaced
-- Seconds since a later apply replaced the configuration with the first of these digests that is known. Null if it is in effect.
select extract(epoch from now() - c.replaced_at)::float8
  from unnest(%(digests)s::bytea[]) with ordinality as given (digest, nth)
  join relay.configurations c using (digest)
 order by given.nth
 limit 1

-- name: remember
-- Record `digest` as the service's current configuration. `before` is the digest of the rows that this apply found, and is recorded as
-- replaced. It may not be listed yet, if those rows predate schema 42, or an apply kept a sink for its history.
with ended as (
  update relay.configurations set replaced_at = now()
   where replaced_at is null and service is not distinct from %(service)s::text and digest not in (%(before)s, %(digest)s)
)
insert into relay.configurations (digest, replaced_at, service)
select %(digest)s::bytea, null::timestamptz, %(service)s::text
 union all
select %(before)s, now(), %(service)s where %(before)s::bytea <> %(digest)s::bytea
    on conflict (digest) do update set replaced_at = excluded.replaced_at

-- name: begin
-- The lock timeout is short, because writers queue behind our request to lock the outbox. The idle timeout ends the session if the command
-- freezes while it holds that lock.
select set_config('lock_timeout', '200ms', true), set_config('idle_in_transaction_session_timeout', '15s', true)

-- name: lock_configuration
lock table relay.sinks, relay.routes in share row exclusive mode

-- name: lock_writers
-- Wait for all open transactions that have written messages, so that later counts include their messages.
lock table relay.outbox in share mode

-- name: write_sinks
insert into relay.sinks (name, shards, max_attempts, hand_over, strict, awaits_consumers, history, fair_by, service)
select name, shards, max_attempts, hand_over, strict, awaits_consumers, make_interval(secs => history), fair_by, service
  from unnest(%(name)s::text[], %(shards)s::smallint[], %(max_attempts)s::integer[], %(hand_over)s::integer[],
              %(strict)s::boolean[], %(awaits_consumers)s::boolean[], %(history)s::float8[], %(fair_by)s::text[],
              %(service)s::text[])
       as new_sinks (name, shards, max_attempts, hand_over, strict, awaits_consumers, history, fair_by, service)
    on conflict (name) do update
   set shards = excluded.shards, max_attempts = excluded.max_attempts, hand_over = excluded.hand_over,
       strict = excluded.strict, awaits_consumers = excluded.awaits_consumers, history = excluded.history,
       fair_by = excluded.fair_by, service = excluded.service

-- name: delete_routes
delete from relay.routes r
 using unnest(%(kind)s::text[], %(sink)s::text[], %(lo)s::smallint[]) as old_route (kind, sink, lo)
 where r.kind = old_route.kind and r.sink = old_route.sink and r.lo = old_route.lo

-- name: write_routes
insert into relay.routes (kind, sink, lo, hi)
select * from unnest(%(kind)s::text[], %(sink)s::text[], %(lo)s::smallint[], %(hi)s::smallint[])
    on conflict (kind, sink, lo) do update set hi = excluded.hi

-- name: delete_sinks
delete from relay.sinks where name = any(%(name)s)

-- name: dropped_cutovers
-- The unfinished cut-overs at 100 percent that a relay runs, and that are not `configured`. A bridge has no workers to return to.
select c.adoption
  from relay.cutovers c
 where c.share = 100 and c.finished_at is null and c.adoption <> all (%(configured)s::text[])
   and exists (select from relay.live_relays r
                where r.adoptions ? c.adoption and r.adoptions -> c.adoption ->> 'native_workers' is distinct from 'none')
 order by 1
