-- Routing of messages that were written before they had a route. Run by `relay apply` and relay/maintenance/rerouting.py.
-- `relay messages move` uses `reroute` too.

-- name: has_route
exists (select from relay.routes r
         where o.kind like r.kind_like
           and relay.bucket_of(o.key, o.dedupe_key, o.message_id) >= r.lo
           and relay.bucket_of(o.key, o.dedupe_key, o.message_id) < r.hi)

-- name: unrouted_ready
-- The next page of ready, unrouted messages that now match a route.
select o.ctid::text, o.dedupe_key is not null, o.id
  from relay.outbox o
 where o.sink = 'unrouted' and o.shard = 0 and o.run_at is null and o.id > %(after)s
   and {admin/rerouting/has_route}
 order by o.id
 limit %(messages)s

-- name: unrouted_scheduled
-- The scheduled or parked unrouted messages that now match a route, within a range of heap pages. No index orders them by id, so a page
-- range is the only way to limit both the rows read and the rows returned.
select o.ctid::text, o.dedupe_key is not null
  from relay.outbox o
 where o.ctid >= %(first)s::tid and o.ctid < %(past)s::tid and o.sink = 'unrouted' and o.run_at is not null
   and {admin/rerouting/has_route}
 order by o.id

-- name: unrouted_part
-- The next page of ready, unrouted messages, each with whether it now matches a route. The last column is the highest routable id among the
-- newest unrouted messages, which is where messages from a late commit usually appear.
select o.ctid::text, o.id, o.dedupe_key is not null, {admin/rerouting/has_route},
       (select max(o.id)
          from (select id, kind, key, dedupe_key, message_id from relay.outbox
                 where sink = 'unrouted' and shard = 0 and run_at is null
                 order by id desc
                 limit %(messages)s) o
         where {admin/rerouting/has_route})
  from relay.outbox o
 where o.sink = 'unrouted' and o.shard = 0 and o.run_at is null and o.id > %(after)s
 order by o.id
 limit %(messages)s

-- name: reroute
-- Move messages from `sink` to `to_sink` by reinserting them under the same ids. If `to_sink` is null, the trigger routes them. Returns the
-- ids of the messages that now have a sink.
-- - A message is skipped if its new sink has a waiting message of its kind with the same dedupe_key.
-- - A parked message becomes ready. A claim in the new sink applies any hold again.
-- - The header relay.at becomes a run_at again, because the new broker may not support delays.
-- - Claim tokens are dropped, because the new sink has no fence records for them.
with batch as (
  select o.ctid as row_ctid, o.*,
         case when jsonb_typeof(o.headers -> 'relay.at') = 'number' and o.headers -> 'relay.at' between '0' and '253402300799'
              then case when not o.headers @? 'strict $.**{200}' then to_timestamp(round((o.headers -> 'relay.at')::numeric, 6)) end
         end as broker_run_at
    from relay.outbox o
   where o.ctid = any(%(ctids)s::tid[]) and o.sink = %(sink)s
     for update
), moved as (
  insert into relay.outbox (id, sink, kind, key, payload, body, headers, message_id, run_at, due_at, attempts, max_attempts, deaths,
                            dedupe_key, last_error, past_errors, created_at, expires_at, on_duplicate, max_wait, copies, native,
                            priority, failed_attempts, error_texts)
  overriding system value
  select id, %(to_sink)s::text, kind, key, payload, body, case when broker_run_at is null then headers else headers - 'relay.at' end,
         message_id, greatest(nullif(run_at, 'infinity'), broker_run_at), coalesce(due_at, created_at), attempts, max_attempts, deaths,
         dedupe_key, last_error, past_errors, created_at, expires_at, on_duplicate, max_wait, copies, native, priority,
         failed_attempts, error_texts
    from batch
   order by id
      on conflict do nothing
  returning id, sink
), deleted as (
  delete from relay.outbox where ctid = any(array(select row_ctid from batch where id in (select id from moved)))
)
select id from moved where sink <> 'unrouted'
