-- Queries that explain why a sink is behind. relay/admin/bottlenecks.py runs them only for sinks that are behind.

-- name: loads
-- The measurements of each relay that has recently worked for the sink.
select r.sinks -> %(sink)s ->> 'load'
  from relay.relays r
 where r.sinks -> %(sink)s ->> 'load' is not null and {process/process/is_live}

-- name: top_key
-- The most frequent key among the first ready messages of each shard, its count, and the size of that sample. At most `rows` messages
-- are read. Those of the last seconds are left out, because they are the ordinary flow and not the backlog.
with sample as materialized (
  select oldest.hash, oldest.key
    from relay.sinks s
   cross join lateral ({maintenance/floors/shards}) slice
   cross join lateral (
         select hashtext(o.key) as hash, left(o.key, 200) as key, o.created_at
           from relay.outbox o
          where o.sink = s.name and o.shard = slice.shard and o.run_at is null and o.id > slice.after
          order by o.id
          limit greatest(%(rows)s::integer / greatest(s.shards, 8), 1)) oldest
   where s.name = %(sink)s and oldest.created_at < now() - interval '5 seconds'
)
select key, count(*), (select count(*) from sample), (select s.fair_by from relay.sinks s where s.name = %(sink)s)
  from sample
 where key is not null
 group by hash, key
 order by 2 desc
 limit 1
