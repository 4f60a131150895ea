-- The pytest plug-in for applications: relay/testing/.

-- name: messages
-- All messages, oldest first. The last two columns are created_at in microseconds since 1970, and whether the message is due.
select o.id, o.sink, o.kind, o.key, o.payload::text, o.body, coalesce(o.headers::text, '{}'), o.message_id::text, o.attempts,
       (extract(epoch from o.created_at) * 1000000)::bigint, coalesce(o.run_at <= pg_catalog.clock_timestamp(), true)
  from relay.outbox o
 order by o.id

-- name: delivered
delete from relay.outbox where id = %(id)s::bigint

-- name: failed
update relay.outbox set attempts = attempts + 1, last_error = 'failed on demand' where id = %(id)s::bigint
