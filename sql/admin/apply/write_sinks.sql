insert into relay.sinks (name, shards, max_attempts, hand_over, strict, awaits_consumers, history)
select name, shards, max_attempts, hand_over, strict, awaits_consumers, make_interval(secs => history)
  from unnest(%(name)s::text[], %(shards)s::smallint[], %(max_attempts)s::integer[], %(hand_over)s::integer[],
              %(strict)s::boolean[], %(awaits_consumers)s::boolean[], %(history)s::float8[])
       as wanted (name, shards, max_attempts, hand_over, strict, awaits_consumers, history)
    on conflict (name) do update
   set shards = excluded.shards, max_attempts = excluded.max_attempts, hand_over = excluded.hand_over,
       strict = excluded.strict, awaits_consumers = excluded.awaits_consumers, history = excluded.history
