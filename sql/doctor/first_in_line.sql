-- About 200 due messages of a sink, the first of each shard: what names their destination, their bytes, their age in seconds.
-- Of a payload only the size leaves the server. Keys and headers that are too large to be a name stay there too.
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
