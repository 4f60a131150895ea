-- Queries for the checks of `relay doctor` that are written in Python.

-- name: whoami
-- The connected role, and the server's clock in seconds since 1970.
select current_user::text, extract(epoch from clock_timestamp())::float8

-- name: serving
-- Each sink and destination that running relays have configured, with the hosts of those relays.
select sink, destination, string_agg(distinct coalesce(host, worker), ', ')
  from relay.serving
 group by sink, destination
 order by sink, destination

-- name: first_in_line
-- About 200 due messages of a sink, the first of each shard: kind, key and headers, size in bytes, and age in seconds.
-- Payloads never leave the server, nor do keys and headers that are too large for a destination name.
select o.kind,
       case when octet_length(o.key) <= 2000 then o.key end,
       case when octet_length(o.headers::text) <= 65536 then o.headers else '{}' end,
       coalesce(octet_length(o.body), octet_length(o.payload::text)),
       case when isfinite(o.created_at) then extract(epoch from clock_timestamp() - o.created_at)::float8 else 0 end
  from relay.sinks s
 cross join generate_series(0, greatest(s.shards - 1, 0)) as slice (shard)
 cross join lateral (
       select * from relay.outbox o
        where o.sink = s.name and o.shard = slice.shard and o.run_at is null
        order by o.id
        limit 200 / greatest(s.shards, 1) + 1) o
 where s.name = %(sink)s

-- name: estimate_due
-- The number of a sink's due messages: counted up to 100,000, and beyond that estimated from about 2,000 pages of the table.
with capped_count as (
  select count(*) as messages
    from (select from relay.outbox where sink = %(sink)s and run_at is null order by shard, id limit 100000) ready
), sample as (
  select least(1, 2000.0 * current_setting('block_size')::int / greatest(pg_relation_size('relay.outbox'), 1)) as fraction
)
select case when messages < 100000 then messages
            else greatest(messages, (select count(*) from relay.outbox tablesample system ((select 100 * fraction from sample))
                                      where sink = %(sink)s and run_at is null) / (select fraction from sample))::bigint
       end
  from capped_count

-- name: destinations
-- Other sources of a sink's destinations: routes that name one kind, and destinations that relays found unavailable.
select kind, null from relay.routes where sink = %(sink)s and kind !~ '[*?]'
union all
(select null, destination from relay.destinations where sink = %(sink)s and failures > 0 order by destination limit 100)
