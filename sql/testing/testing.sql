-- The pytest plug-in for applications: relay/testing/.

-- name: messages
-- The messages of the last `age_s` seconds and of this transaction, oldest first, without the duplicates that a commit or a claim would
-- drop. The last columns are created_at in microseconds since 1970, whether the message is due, and whether it has a dedupe_key.
select o.id, o.sink, o.kind, o.key, o.payload::text, o.body, coalesce(o.headers::text, '{}'), o.message_id::text, o.attempts,
       (extract(epoch from o.created_at) * 1000000)::bigint, coalesce(o.run_at <= pg_catalog.clock_timestamp(), true),
       o.dedupe_key is not null
  from relay.outbox o
 where o.created_at >= {testing/testing/since}
   and (o.on_duplicate is distinct from 'drop'
        or not exists (select from relay.outbox e
                        where e.sink = o.sink and e.dedupe_key = o.dedupe_key and e.kind = o.kind and e.id < o.id
                          and e.created_at >= {testing/testing/since} and e.prior_tokens is null
                          and (e.expires_at <= greatest(pg_catalog.clock_timestamp(), nullif(e.run_at, 'infinity'))) is not true))
 order by o.id

-- name: since
least(pg_catalog.now(), pg_catalog.statement_timestamp() - %(age_s)s::float8 * interval '1 second')

-- name: live_relay
select 1 from relay.live_relays limit 1

-- name: started
-- As a claim does, drop the message's duplicates, and keep it from standing in for new ones.
with dropped as (
  delete from relay.outbox d
   using relay.outbox o
   where o.id = %(id)s::bigint and d.sink = o.sink and d.dedupe_key = o.dedupe_key and d.kind = o.kind and d.id > o.id
     and d.on_duplicate = 'drop'
)
update relay.outbox set prior_tokens = array[message_id] where id = %(id)s::bigint

-- name: interrupted
update relay.outbox set prior_tokens = null where id = %(id)s::bigint

-- name: delivered
delete from relay.outbox where id = %(id)s::bigint

-- name: failed
update relay.outbox set attempts = attempts + 1, last_error = 'failed on demand' where id = %(id)s::bigint
