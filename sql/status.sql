-- `relay status`: the backlog of each sink, the running relays, and the counters behind `--watch`.

-- name: sinks
-- The message counts of each sink, including sinks that only messages name. Claimed messages are subtracted from the ready ones.
-- The oldest due message is searched among the first 1000 by id, split over the shards that have messages. All are read only if
-- an unread one may be older; see `oldest` in stats.sql. Its age counts from the insert or, with track_commit_timestamp, the commit.
-- Messages that are parked for a slow destination count as due.
with slices as (
  select sink, shard, count(*) as messages from relay.outbox where run_at is null group by sink, shard
), ready as (
  select sink, sum(messages) as messages, array_agg(shard) as shards from slices group by sink
), surplus as (
  select sink, count(*) as messages, sum(is_keyed) as keyed
    from (select sink, 0 as is_keyed from ({destinations/surplus}) s union all select sink, 1 from ({destinations/keyed_surplus}) s) parked
   group by sink
), scheduled as (
  select sink, count(*) as messages, sum(later) as later, sum(retrying) as retrying, sum(held) as held, sum(keys) as keys
    from (select sink, (last_error is null)::int as later, (last_error is not null)::int as retrying, 0 as held, 0 as keys
            from relay.outbox where run_at < 'infinity'
          union all
          select sink, 0, 0, (state = 'held')::int, (state = 'keys')::int
            from relay.messages where run_at = 'infinity') later
   group by sink
), claimed as (
  select sink, sum(cardinality(ids)) as messages from relay.claims group by sink
), held as materialized (
  select array(select unnest(ids) from relay.claims) as ids
), dead as (
  select sink, count(*) as messages, (select count(*) from relay.dead e where e.sink = d.sink and e.expired) as expired
    from relay.dead d group by sink
), due as not materialized (
  select o.sink, o.shard, o.id, o.created_at,
         greatest(coalesce(o.due_at, o.created_at),
                  case when current_setting('track_commit_timestamp')::boolean then pg_xact_commit_timestamp(o.xmin) end) as due_at
    from relay.outbox o
   where o.run_at is null and o.id not in (select unnest(held.ids) from held)
), unknown as (
  select sink, count(*) over () - 100 as unlisted
    from (select sink from ready union select sink from scheduled union select sink from dead) named
   where sink <> 'unrouted' and not exists (select from relay.sinks s where s.name = named.sink)
), names as (
  select name, case when resharding then 'its messages are being moved: relay reshard' else paused_reason end
           as paused_reason, true as known
    from relay.sinks
  union all
  select 'unrouted', null, false
  union all
  -- Writers may name any number of unknown sinks, so the list is limited. The last column counts the others.
 (select sink, null, false from unknown order by sink limit 100)
)
select names.name,
       greatest(coalesce(ready.messages, 0) - coalesce(claimed.messages, 0), 0)::bigint + coalesce(surplus.messages, 0),
       coalesce(scheduled.messages, 0) - coalesce(surplus.messages, 0),
       coalesce(claimed.messages, 0)::bigint,
       coalesce(dead.messages - dead.expired, 0),
       (select extract(epoch from clock_timestamp()
                 - least(case when min(first.due_at) - interval '1 second' > min(first.unread_from)
                              then (select min(d.due_at) from due d where d.sink = names.name)
                              else min(first.due_at) end,
                         (select min(s.due_at) from ({destinations/oldest_surplus}) s where s.sink = names.name)))::float8
          from unnest(ready.shards) as slice (shard)
         cross join lateral (
               select min(d.due_at) as due_at,
                      case when count(*) > 1000 / cardinality(ready.shards) then max(d.created_at) end as unread_from
                 from (select d.due_at, d.created_at
                         from due d
                        where d.sink = names.name and d.shard = slice.shard
                        order by d.id
                        limit 1000 / cardinality(ready.shards) + 1) d) first),
       names.paused_reason,
       (select min(r.circuits ->> names.name) from relay.live_relays r),
       names.known,
       exists (select from relay.live_relays r
                where r.sinks is null or r.sinks -> names.name -> 'waits' = 'null'),
       coalesce(scheduled.later, 0)::bigint, coalesce(scheduled.retrying, 0)::bigint,
       (coalesce(scheduled.held, 0) - coalesce(surplus.messages - surplus.keyed, 0))::bigint,
       (coalesce(scheduled.keys, 0) - coalesce(surplus.keyed, 0))::bigint,
       (select extract(epoch from clock_timestamp() - s.paused_at)::float8 from relay.sinks s where s.name = names.name),
       coalesce(dead.expired, 0),
       (select count(*) from relay.destinations d where d.sink = names.name and d.failures > 0 and names.known),
       (select greatest(max(unlisted), 0) from unknown)
  from names
  left join ready on ready.sink = names.name
  left join scheduled on scheduled.sink = names.name
  left join surplus on surplus.sink = names.name
  left join claimed on claimed.sink = names.name
  left join dead on dead.sink = names.name
 order by names.name

-- name: relays
-- The running relays, with their reports on their sinks and adoptions.
select worker, host, version, extract(epoch from clock_timestamp() - started_at)::float8,
       extract(epoch from clock_timestamp() - seen_at)::float8, sinks::text, adoptions::text, schema_version
  from relay.live_relays
 order by started_at, worker

-- name: relays_differ
-- Signs of an unfinished upgrade, in the form of the doctor's checks: what was found, a command, and the finding's code.
with versions as (
  select coalesce(version, 'unknown') as version, schema_version, count(*) as relays, min(started_at) as since,
         array_to_string((array_agg(distinct coalesce(host, worker)))[:3], ', ') as hosts
    from relay.live_relays
   group by 1, 2
)
select format('relays of different versions run: %s', string_agg(format('%s of %s', relays, version), ', ' order by since)),
       'relay status', 'relays_differ'
  from versions
having count(*) > 1
 union all
select format('relays of version %s are older than the schema: they know %s, and it is at %s; among their hosts: %s',
              version, coalesce(schema_version::text, '25 or earlier'), relay.schema_version(), hosts),
       'relay status', 'relays_outdated'
  from versions
 where coalesce(schema_version, 25) < relay.schema_version()

-- name: traffic
-- Rows inserted and deleted since the statistics were reset, and the database's clock for computing rates.
select pg_stat_get_tuples_inserted('relay.outbox'::regclass), pg_stat_get_tuples_deleted('relay.outbox'::regclass),
       extract(epoch from clock_timestamp())::float8
