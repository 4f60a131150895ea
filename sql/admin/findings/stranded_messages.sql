-- Messages in shards that do not exist: moved there by hand, or left by a release that changed shards otherwise.
select format('sink "%s" has messages in shards that do not exist, which nobody claims', s.name),
       format('relay reshard %s %s', s.name, s.shards)
  from relay.sinks s
 where not s.resharding
   -- Not "exists", which may become a join that reads the whole backlog.
   and (select o.shard from relay.outbox o where o.sink = s.name and o.run_at is null order by o.shard desc limit 1)
       >= greatest(s.shards, 1)
 order by s.name
