insert into relay.sinks (name, shards, max_attempts, hand_over, strict, awaits_consumers)
select * from unnest(%(name)s::text[], %(shards)s::smallint[], %(max_attempts)s::integer[], %(hand_over)s::integer[],
                     %(strict)s::boolean[], %(awaits_consumers)s::boolean[])
    on conflict (name) do update
   set shards = excluded.shards, max_attempts = excluded.max_attempts, hand_over = excluded.hand_over,
       strict = excluded.strict, awaits_consumers = excluded.awaits_consumers
