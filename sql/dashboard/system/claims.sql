-- Claims, the oldest first. There is at most one for each worker.
select sink, worker, cardinality(ids) as messages, cardinality(shards) as shards,
       extract(epoch from clock_timestamp() - claimed_at)::float8 as seconds,
       extract(epoch from locked_until - clock_timestamp())::float8 as seconds_left
  from (select * from relay.claims order by sink limit %(window)s) c
 order by claimed_at
 limit %(rows)s
