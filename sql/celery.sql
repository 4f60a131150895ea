-- The statements of relay/celery/, which run in the application's session. The rules of write.sql apply.

-- name: cancel_task
select relay.cancel_task(%(message_id)s::pg_catalog.text::pg_catalog.uuid)

-- name: insert_task
-- The usual task. Django prepares no statement, so a short one saves much of a call's time.
insert into relay.outbox (kind, key, payload, headers, message_id, run_at, max_attempts, sink)
values (%(kind)s::pg_catalog.text, %(key)s::pg_catalog.text, %(payload)s::pg_catalog.text::pg_catalog.json,
        %(headers)s::pg_catalog.text::pg_catalog.jsonb, %(message_id)s::pg_catalog.text::pg_catalog.uuid,
        %(run_at)s::pg_catalog.text::pg_catalog.timestamptz, %(max_attempts)s::pg_catalog.int4, %(sink)s::pg_catalog.text)
