-- The age of each sink's oldest due message, as in sql/admin/status/status.sql: among the first 1000 in line. It ignores a
-- run_at that was already past at the insert.
with claimed as materialized (
  select array(select unnest(c.ids) from relay.claims c where c.sink >= '') as ids
)
select s.name,
       (select extract(epoch from now() - least(min(first.due_at), now()))::float8
          from generate_series(0, greatest(s.shards - 1, 0)) as slice (shard)
         cross join lateral (
               select greatest(o.due_at, o.created_at, 'epoch',
                               case when current_setting('track_commit_timestamp')::boolean
                                    then pg_xact_commit_timestamp(o.xmin) end) as due_at
                 from relay.outbox o
                where o.sink = s.name and o.shard = slice.shard and o.run_at is null
                  and o.id not in (select unnest(claimed.ids) from claimed)
                order by o.id
                limit 1000 / greatest(s.shards, 1) + 1) first)
  from relay.sinks s
