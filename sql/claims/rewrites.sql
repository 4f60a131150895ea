-- The step of a settle that applies the options declared on a job function to its messages. Run by relay/claims/rewrites.py.

-- name: lock_timeout
select current_setting('lock_timeout')

-- name: set_lock_timeout
select set_config('lock_timeout', %(timeout)s, true)

-- name: write_again
-- Reinsert messages under their existing ids, so that the insert triggers apply the declared options and drop duplicates. `options` maps
-- each id to its options. A message's existing values take precedence, except for its sink. A message that already has a due_at gets no
-- delay, and its lifetime counts from that time.
with deleted as (
  delete from relay.outbox where ctid = any(%(ctids)s) returning *
)
insert into relay.outbox (id, sink, kind, key, payload, body, headers, message_id, run_at, due_at, attempts, max_attempts, deaths,
                          dedupe_key, on_duplicate, max_wait, expires_at, priority, prior_tokens, last_error, past_errors, created_at,
                          copies, native, failed_attempts, error_texts)
overriding system value
select o.id, target.sink, o.kind, coalesce(o.key, d.key), o.payload, o.body,
       case when d.is_marked then coalesce(d.headers, '{}') || coalesce(o.headers, '{}')
                                  || jsonb_build_object('relay.declared', target.sink)
            else o.headers end,
       o.message_id,
       case when o.due_at is null then coalesce(d.run_at, o.created_at + make_interval(secs => d.delay)) end,
       coalesce(o.due_at, o.created_at), o.attempts, coalesce(o.max_attempts, d.max_attempts), o.deaths,
       coalesce(o.dedupe_key, d.dedupe_key),
       case when o.dedupe_key is null then d.on_duplicate else o.on_duplicate end,
       case when o.dedupe_key is null then make_interval(secs => d.max_wait) else o.max_wait end,
       coalesce(o.expires_at, d.expires_at, coalesce(o.due_at, o.created_at) + make_interval(secs => d.lifetime)),
       coalesce(o.priority, d.priority), o.prior_tokens, case when o.attempts > 0 or o.deaths > 0 then o.last_error end,
       o.past_errors, o.created_at, o.copies, o.native, o.failed_attempts, o.error_texts
  from deleted o
 cross join lateral jsonb_to_record(%(options)s::jsonb -> o.id::text)
       as d (is_marked boolean, queue text, sink text, key text, headers jsonb, run_at timestamptz, delay float8, max_attempts integer,
             dedupe_key text, on_duplicate text, max_wait float8, expires_at timestamptz, lifetime float8, priority text)
 -- A declared queue always applies. A declared sink applies only if it exists here, because it may belong to another service that shares
 -- the job's module.
 cross join lateral (
       select coalesce(d.queue, case when string_to_array(d.sink, ',') <@ array(select s.name from relay.sinks s) then d.sink end,
                       o.sink) as sink) target
 order by o.id
    on conflict do nothing
