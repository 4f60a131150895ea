-- Routing of messages that were written before they had a route. Run by `relay apply` and relay/maintenance/rerouting.py.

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
   and {rerouting/has_route}
 order by o.id
 limit %(messages)s

-- name: unrouted_scheduled
-- The scheduled or parked unrouted messages that now match a route, in a range of table pages. No index has them by sink or id,
-- so only a range of pages bounds both the rows read and the rows returned.
select o.ctid::text, o.dedupe_key is not null
  from relay.outbox o
 where o.ctid >= %(first)s::tid and o.ctid < %(past)s::tid and o.sink = 'unrouted' and o.run_at is not null
   and {rerouting/has_route}
 order by o.id

-- name: unrouted_part
-- The next page of ready, unrouted messages, each with whether a route matches now. The last column is the highest id with a route
-- on the last page, where the messages of a late commit usually are.
select o.ctid::text, o.id, o.dedupe_key is not null, {rerouting/has_route},
       (select max(o.id)
          from (select id, kind, key, dedupe_key, message_id from relay.outbox
                 where sink = 'unrouted' and shard = 0 and run_at is null
                 order by id desc
                 limit %(messages)s) o
         where {rerouting/has_route})
  from relay.outbox o
 where o.sink = 'unrouted' and o.shard = 0 and o.run_at is null and o.id > %(after)s
 order by o.id
 limit %(messages)s

-- name: reroute
-- Insert the messages again under their own ids and without a sink, so that the trigger routes them. A message stays unrouted if
-- its new sink has a live message with its dedupe_key. One that a hold had parked becomes ready; a claim in its new sink applies
-- the hold again.
with batch as (
  select o.ctid as place, o.*
    from relay.outbox o
   where o.ctid = any(%(ctids)s::tid[]) and o.sink = 'unrouted'
     for update
), moved as (
  insert into relay.outbox (id, kind, key, payload, body, headers, message_id, run_at, due_at, attempts, max_attempts,
                            dedupe_key, prior_tokens, last_error, past_errors, created_at, expires_at, on_duplicate, max_wait,
                            priority)
  overriding system value
  select id, kind, key, payload, body, headers, message_id, nullif(run_at, 'infinity'), coalesce(due_at, created_at), attempts,
         max_attempts, dedupe_key, prior_tokens, last_error, past_errors, created_at, expires_at, on_duplicate, max_wait, priority
    from batch
   order by id
      on conflict do nothing
  returning id, sink
), gone as (
  delete from relay.outbox where ctid = any(array(select place from batch where id in (select id from moved)))
)
select count(*) from moved where sink <> 'unrouted'
