-- Of the messages of a claim: those that must wait for another sink, and the reason.
select claimed.id, waits.reason
  from unnest(%(ids)s::bigint[], %(shards)s::smallint[]) as claimed (id, shard)
 cross join lateral (
       select f.kind, f.key from relay.outbox f
        where f.sink = %(sink)s and f.shard = claimed.shard and f.run_at is null and f.id = claimed.id
        limit 1) o
 cross join lateral (
       select h.reason from relay.handovers h
        where h.new_sink = %(sink)s and claimed.id > h.id and o.kind like any (h.new_kinds)
          and relay.bucket_of(o.key, null, null) = any (h.buckets)
        limit 1) waits
