-- `relay trace`: the state of a message in each sink.

-- name: find
-- The newest messages with a given message_id, key or id, from the outbox, relay.dead and the history. All tables are read in one snapshot,
-- so a message that moves between them is seen exactly once. The searched columns have no index, because that would slow down every insert.
-- In the history, only the arrays of ids or keys are searched. Text is returned as bytes, as in admin/dead/page.
with stored_messages as (
  (select o.id, o.sink, o.kind, o.key, o.message_id, o.created_at, o.headers -> 'relay.replay' as replay,
          case when o.due_at is null and o.last_error is null and o.run_at is distinct from 'infinity' then o.xmin end as xact,
          case when o.run_at = 'infinity' then 'waiting' when o.run_at is not null then 'scheduled'
               when c.worker is not null then 'claimed' else 'ready' end as state,
          nullif(o.run_at, 'infinity') as at, c.claimed_at, c.worker,
          jsonb_build_array(o.attempts, o.past_errors || array_remove(array[o.last_error], null), o.prior_tokens) as failures,
          o.destination, null::text as position,
          case when o.sink = 'unrouted' then 'no route matches its kind'
               when o.hold is not null then format('on hold %%s: relay holds', o.hold)
               when o.run_at = 'infinity' and o.destination is not null
               then (select {claims/destinations/wait_reason} from relay.destinations d where d.sink = o.sink and d.destination = o.destination)
               when o.run_at = 'infinity'
               then (select concat_ws(': ', case when k.retry_at is null then 'its key is blocked' else 'its key is stuck' end,
                                      k.reason)
                       from relay.stuck_keys k
                      where k.sink = o.sink and k.key_hash = relay.hash_of(o.key, null) and k.key = o.key)
               else (select 'its sink is paused: ' || s.paused_reason from relay.sinks s where s.name = o.sink) end as reason
     from relay.outbox o
     left join lateral (select c.claimed_at, c.worker from relay.claims c
                         where c.sink = o.sink and o.run_at is null and o.id = any(c.ids) limit 1) c on true
    where (o.message_id = %(message_id)s::uuid or o.key = %(key)s::text or o.id = %(id)s::bigint)
      and o.sink = coalesce(%(sink)s, o.sink)
    order by o.id desc limit %(messages)s)
  union all
  (select d.id, d.sink, d.kind, d.key, d.message_id, d.created_at, d.headers -> 'relay.replay', null,
          case when d.expired then 'expired' else 'dead' end, d.died_at, null, null,
          jsonb_build_array(d.attempts, d.past_errors, d.prior_tokens), null, null, d.error
     from relay.dead d
    where (d.message_id = %(message_id)s::uuid or d.key = %(key)s::text or d.id = %(id)s::bigint)
      and d.sink = coalesce(%(sink)s, d.sink)
    order by d.id desc limit %(messages)s)
  union all
  (select b.ids[n], b.sink, b.kinds[n], b.keys[n], b.message_ids[n], b.created_ats[n], b.headers[n] -> 'relay.replay',
          b.transactions[n], 'delivered', b.delivered_at, b.claimed_at, b.worker, b.failures -> b.ids[n]::text,
          b.destinations[n], b.positions[n], null
     from (select h.*, n
             from (select * from relay.history_batches h
                    where h.sink = coalesce(%(sink)s, h.sink) and h.delivered_at >= coalesce(%(since)s::timestamptz, '-infinity')
                      and case when %(id)s::bigint is not null then %(id)s::bigint = any(h.ids)
                               when %(key)s::text is null then %(message_id)s::uuid = any(h.message_ids)
                               else %(key)s::text = any(h.keys) end
                    order by h.batch desc limit %(messages)s) h
            cross join unnest(case when %(id)s::bigint is not null then array_positions(h.ids, %(id)s::bigint)
                                   when %(key)s::text is null then array_positions(h.message_ids, %(message_id)s::uuid)
                                   else array_positions(h.keys, %(key)s::text) end) n
            order by h.batch desc, n desc limit %(messages)s) b)
), traces as (
  -- For sinks without a history: deliveries in a cut-over's ledger, and those that a fence confirmed for an earlier claim.
  select l.id, l.sink, l.kind, l.message_id, l.created_at, l.at, l.destination, l.position
    from relay.ledger l
   where l.message_id = %(message_id)s::uuid or l.key_hash = relay.hash_of(%(key)s::text, null) or l.id = %(id)s::bigint
   union all
  select a.id, a.sink, null, a.message_id, null, a.found_at, null, null
    from relay.arrived a
   where a.message_id = %(message_id)s::uuid or a.id = %(id)s::bigint
)
select m.id, m.sink, convert_to(m.kind, getdatabaseencoding()), convert_to(left(m.key, 2000), getdatabaseencoding()),
       m.message_id, m.created_at, (select r.id from relay.replays r where to_jsonb(r.id) = m.replay and r.target = m.sink),
       m.xact::text::bigint, m.state, m.at, m.claimed_at, m.worker, convert_to(m.failures::text, getdatabaseencoding()),
       m.destination, m.position, m.reason
  from (select * from stored_messages
         union all
        (select distinct on (t.id) t.id, t.sink, t.kind, %(key)s::text, t.message_id, t.created_at, null::jsonb, null::xid,
                'delivered', t.at, null::timestamptz, null, null::jsonb, t.destination, t.position, null
           from traces t
          where t.sink = coalesce(%(sink)s, t.sink) and t.id not in (select id from stored_messages)
          order by t.id, t.created_at)) m
 order by m.id desc
 limit %(messages)s

-- name: without_history
select s.name from relay.sinks s where s.history is null and s.name = coalesce(%(sink)s, s.name) order by s.name
