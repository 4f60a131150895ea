-- The age of each sink's oldest due message, as in sql/admin/status/status.sql: among the first 1000 in line. It ignores a
-- run_at that was already past at the insert.
-- A scheduled message whose time has come counts too. If relays fail to make such messages ready, nothing else shows it.
with claimed as materialized (
  select array(select unnest(c.ids) from relay.claims c where c.sink >= '') as ids
), overdue as materialized (
  select o.sink, greatest(o.run_at, o.created_at, 'epoch') as due_at
    from relay.outbox o where o.run_at <= now() and o.run_at < 'infinity' order by o.run_at limit 1000
)
select s.name,
       (select extract(epoch from now() - least(min(first.due_at), (select min(due_at) from overdue where sink = s.name), now()))::float8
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
