-- The API for applications: relay/write/. These statements run in the application's session.
--
-- - Parameters are text, numbers and bytes, so that the application's codecs for json, uuid or timestamptz do not apply.
-- - Functions, operators and types name pg_catalog, because the search_path is the application's. (unnest of several arrays is
--   always PostgreSQL's own.)
-- - Lines that end in the comment "optional", "priority" or "dedupe" are omitted unless a message needs them, because a role may lack
--   INSERT on those columns. "priority" is a separate group because that column is newer, so a role may lack only that column.

-- name: transaction_state
-- For choosing among a session's connections: does this database have the schema, and has this transaction written?
select exists (select from pg_catalog.pg_namespace where nspname operator(pg_catalog.=) 'relay'),
       pg_catalog.pg_current_xact_id_if_assigned() is not null

-- name: insert_message
-- Insert one message, and return its message_id, or no row for a duplicate. ON CONFLICT is used only with a dedupe_key, because it is
-- slower. RETURNING names no column, so it needs no SELECT privilege.
insert into relay.outbox (kind, key, payload, body, headers, message_id, run_at, max_attempts, sink
                          , dedupe_key  -- dedupe
                          , expires_at, on_duplicate, max_wait  -- optional
                          , priority  -- priority
                          )
values (%(kind)s::pg_catalog.text, %(key)s::pg_catalog.text, %(payload)s::pg_catalog.text::pg_catalog.json,
        %(body)s::pg_catalog.bytea, %(headers)s::pg_catalog.text::pg_catalog.jsonb,
        %(message_id)s::pg_catalog.text::pg_catalog.uuid,
        coalesce(%(run_at)s::pg_catalog.text::pg_catalog.timestamptz,
                 pg_catalog.clock_timestamp()
                   operator(pg_catalog.+) pg_catalog.make_interval(secs => %(delay)s::pg_catalog.float8)),
        %(max_attempts)s::pg_catalog.int4, %(sink)s::pg_catalog.text
        , %(dedupe_key)s::pg_catalog.text  -- dedupe
        , coalesce(%(expires_at)s::pg_catalog.text::pg_catalog.timestamptz,  -- optional
                   pg_catalog.clock_timestamp()  -- optional
                     operator(pg_catalog.+) pg_catalog.make_interval(secs => %(lifetime)s::pg_catalog.float8))  -- optional
        , %(on_duplicate)s::pg_catalog.text, pg_catalog.make_interval(secs => %(max_wait)s::pg_catalog.float8)  -- optional
        , %(priority)s::pg_catalog.text  -- priority
        )
on conflict do nothing  -- dedupe
returning %(message_id)s::pg_catalog.text

-- name: insert_messages
-- Insert messages without a dedupe_key. It needs only INSERT, because it returns nothing.
insert into relay.outbox (kind, key, payload, body, headers, message_id, run_at, max_attempts, sink
                          , expires_at  -- optional
                          , priority  -- priority
                          )
select m.kind, m.key, m.payload::pg_catalog.json, m.body, m.headers::pg_catalog.jsonb, m.message_id::pg_catalog.uuid,
       coalesce(m.run_at::pg_catalog.timestamptz,
                pg_catalog.clock_timestamp() operator(pg_catalog.+) pg_catalog.make_interval(secs => m.delay)),
       m.max_attempts, m.sink
       , coalesce(m.expires_at::pg_catalog.timestamptz,  -- optional
                  pg_catalog.clock_timestamp() operator(pg_catalog.+) pg_catalog.make_interval(secs => m.lifetime))  -- optional
       , m.priority  -- priority
  from unnest(%(kind)s::pg_catalog.text[], %(key)s::pg_catalog.text[], %(payload)s::pg_catalog.text[],
              %(body)s::pg_catalog.bytea[], %(headers)s::pg_catalog.text[], %(message_id)s::pg_catalog.text[],
              %(run_at)s::pg_catalog.text[], %(delay)s::pg_catalog.float8[],
              %(max_attempts)s::pg_catalog.int4[], %(sink)s::pg_catalog.text[],
              %(expires_at)s::pg_catalog.text[], %(lifetime)s::pg_catalog.float8[], %(priority)s::pg_catalog.text[])
    as m(kind, key, payload, body, headers, message_id, run_at, delay, max_attempts, sink, expires_at, lifetime, priority)

-- name: enqueue_messages
-- Returns a row for each message, in order: its message_id, or null for a duplicate.
select relay.enqueue(
         kind => m.kind, args => m.payload::pg_catalog.json,
         run_at => coalesce(m.run_at::pg_catalog.timestamptz,
                            pg_catalog.clock_timestamp() operator(pg_catalog.+) pg_catalog.make_interval(secs => m.delay)),
         max_attempts => m.max_attempts, dedupe_key => m.dedupe_key, headers => m.headers::pg_catalog.jsonb, key => m.key,
         sink => m.sink, on_duplicate => m.on_duplicate, max_wait => pg_catalog.make_interval(secs => m.max_wait),
         expires_at => coalesce(m.expires_at::pg_catalog.timestamptz,
                                pg_catalog.clock_timestamp() operator(pg_catalog.+) pg_catalog.make_interval(secs => m.lifetime))
       )::pg_catalog.text
  from unnest(%(kind)s::pg_catalog.text[], %(key)s::pg_catalog.text[], %(payload)s::pg_catalog.text[],
              %(headers)s::pg_catalog.text[], %(run_at)s::pg_catalog.text[], %(delay)s::pg_catalog.float8[],
              %(max_attempts)s::pg_catalog.int4[], %(dedupe_key)s::pg_catalog.text[],
              %(sink)s::pg_catalog.text[], %(expires_at)s::pg_catalog.text[], %(lifetime)s::pg_catalog.float8[],
              %(on_duplicate)s::pg_catalog.text[], %(max_wait)s::pg_catalog.float8[])
    as m(kind, key, payload, headers, run_at, delay, max_attempts, dedupe_key, sink, expires_at, lifetime, on_duplicate,
         max_wait)

-- name: cancel
select relay.cancel(%(dedupe_key)s::pg_catalog.text, %(sink)s::pg_catalog.text)

-- name: reschedule
select relay.reschedule(
         %(dedupe_key)s::pg_catalog.text,
         coalesce(%(run_at)s::pg_catalog.text::pg_catalog.timestamptz,
                  pg_catalog.clock_timestamp()
                    operator(pg_catalog.+) pg_catalog.make_interval(secs => %(delay)s::pg_catalog.float8)),
         %(sink)s::pg_catalog.text)

-- name: cancel_kind
select relay.cancel_kind(%(kind)s::pg_catalog.text, %(dedupe_key)s::pg_catalog.text, %(sink)s::pg_catalog.text)

-- name: reschedule_kind
select relay.reschedule_kind(
         %(kind)s::pg_catalog.text, %(dedupe_key)s::pg_catalog.text,
         coalesce(%(run_at)s::pg_catalog.text::pg_catalog.timestamptz,
                  pg_catalog.clock_timestamp()
                    operator(pg_catalog.+) pg_catalog.make_interval(secs => %(delay)s::pg_catalog.float8)),
         %(sink)s::pg_catalog.text)

-- name: job_state
-- The time is in seconds since 1970.
select s.sink, s.state, s.attempts, pg_catalog.date_part('epoch', s.run_at)
  from relay.job_state(%(message_id)s::pg_catalog.text::pg_catalog.uuid) s

-- name: savepoint
savepoint relay_first_delivery

-- name: first_delivery
select relay.first_delivery(%(consumer)s::pg_catalog.text, %(message_id)s::pg_catalog.text,
                            pg_catalog.make_interval(secs => %(retention)s::pg_catalog.float8))

-- name: rollback_to_savepoint
rollback to savepoint relay_first_delivery

-- name: release_savepoint
release savepoint relay_first_delivery
