select o.id, o.sink, o.kind, o.key, o.payload::text, o.body, coalesce(o.headers::text, '{}'), o.message_id::text, o.attempts,
       (extract(epoch from o.created_at) * 1000000)::bigint, coalesce(o.run_at <= pg_catalog.clock_timestamp(), true)
  from relay.outbox o
 order by o.id
