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
-- The scheduled or parked unrouted messages that now match a route, in a range of table pages. No index has them by sink or id,
-- so only a range of pages bounds both the rows read and the rows returned.
select o.ctid::text, o.dedupe_key is not null
  from relay.outbox o
 where o.ctid >= %(first)s::tid and o.ctid < %(past)s::tid and o.sink = 'unrouted' and o.run_at is not null
   and {admin/rerouting/has_route}
 order by o.id

-- name: unrouted_part
-- The next page of ready, unrouted messages, each with whether a route matches now. The last column is the highest id with a route
-- on the last page, where the messages of a late commit usually are.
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
-- Insert messages of `sink` again under their own ids, for `to_sink`. If that is null, the trigger routes them. A message stays if
-- its new sink has a live message with its dedupe_key. A parked one becomes ready; a claim in its new sink applies a hold again.
-- A job that was to reach the broker ahead of its time is scheduled again, as the new broker may not wait. Claim tokens mean nothing
-- to another sink's fence. Returns the ids of the messages that have a sink now.
with batch as (
  select o.ctid as place, o.*,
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
), gone as (
  delete from relay.outbox where ctid = any(array(select place from batch where id in (select id from moved)))
)
select id from moved where sink <> 'unrouted'
