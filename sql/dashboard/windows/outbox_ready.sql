-- Due and claimed messages of a sink, shard by shard. A position is "shard|id".
select place, id, sink, shard, kind, key, state, attempts, last_error, created_at, run_at
  from relay.messages
 where run_at is null and sink = %(sink)s
   and (shard, id) > (coalesce(split_part(%(after)s::text, '|', 1)::smallint, '-1'),
                      coalesce(split_part(%(after)s::text, '|', 2)::bigint, 0))
 order by shard, id
 limit %(window)s
