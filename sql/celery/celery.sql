-- The statements of relay/celery/, which run in the application's session. The rules of write/write.sql apply.

-- name: cancel_task
select relay.cancel_task(%(message_id)s::pg_catalog.text::pg_catalog.uuid)

-- name: insert_task
-- Insert a task without special options. Django does not prepare statements, so a short statement saves much of a call's time.
insert into relay.outbox (kind, key, payload, headers, message_id, run_at, max_attempts, sink)
values (%(kind)s::pg_catalog.text, %(key)s::pg_catalog.text, %(payload)s::pg_catalog.text::pg_catalog.json,
        %(headers)s::pg_catalog.text::pg_catalog.jsonb, %(message_id)s::pg_catalog.text::pg_catalog.uuid,
        %(run_at)s::pg_catalog.text::pg_catalog.timestamptz, %(max_attempts)s::pg_catalog.int4, %(sink)s::pg_catalog.text)

-- name: waiting_tasks
select sink, headers operator(pg_catalog.->>) 'queue', coalesce(run_at operator(pg_catalog.>) pg_catalog.now(), false),
       headers operator(pg_catalog.#>>) '{celery,headers}',
       case when %(scheduled)s::pg_catalog.bool then payload::pg_catalog.text end
  from relay.outbox
 where headers operator(pg_catalog.?) 'celery' and headers operator(pg_catalog.@>) '{"celery": {"client": 1}}'
   and coalesce(headers operator(pg_catalog.#>>) '{celery,prefix}' operator(pg_catalog.=) %(prefix)s::pg_catalog.text, true)
   and (run_at operator(pg_catalog.>) pg_catalog.now() or not %(scheduled)s::pg_catalog.bool)
 order by run_at, id

-- name: begin
begin isolation level read committed

-- name: read_committed
set transaction isolation level read committed

-- name: limits
-- These timeouts clean up after a client that has given up. They apply only to this transaction, because a pooler may share the session.
select pg_catalog.set_config('statement_timeout', %(ms)s::pg_catalog.text, true),
       pg_catalog.set_config('idle_in_transaction_session_timeout', %(ms)s::pg_catalog.text, true)

-- name: commit
commit

-- name: rollback
rollback

-- name: has_written
-- Returns a row if the transaction has changed or locked any row.
select 1 where pg_catalog.txid_current_if_assigned() is not null

-- name: has_changed
-- As has_written, but locking a row does not count. pg_locks is read only if the transaction has an id.
select 1
 where case when pg_catalog.txid_current_if_assigned() is not null
            then exists (select from pg_catalog.pg_locks
                          where pid operator(pg_catalog.=) pg_catalog.pg_backend_pid() and relation is not null
                            and mode operator(pg_catalog.<>) all ('{AccessShareLock,RowShareLock}')) end

-- name: is_read_only
select 1 where pg_catalog.current_setting('transaction_read_only')::pg_catalog.bool

-- name: savepoint
savepoint relay_task

-- name: rollback_to_savepoint
rollback to savepoint relay_task

-- name: release_savepoint
release savepoint relay_task
