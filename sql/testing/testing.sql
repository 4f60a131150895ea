-- The pytest plug-in for applications: relay/testing/.

-- name: messages
-- The messages of the last `age_s` seconds and of this transaction, oldest first. The last two columns are created_at in microseconds
-- since 1970, and whether the message is due.
select o.id, o.sink, o.kind, o.key, o.payload::text, o.body, coalesce(o.headers::text, '{}'), o.message_id::text, o.attempts,
       (extract(epoch from o.created_at) * 1000000)::bigint, coalesce(o.run_at <= pg_catalog.clock_timestamp(), true)
  from relay.outbox o
 where o.created_at >= least(pg_catalog.now(), pg_catalog.statement_timestamp() - %(age_s)s::float8 * interval '1 second')
 order by o.id

-- name: live_relay
select 1 from relay.live_relays limit 1

-- name: delivered
delete from relay.outbox where id = %(id)s::bigint

-- name: failed
update relay.outbox set attempts = attempts + 1, last_error = 'failed on demand' where id = %(id)s::bigint
