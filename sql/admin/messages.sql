-- `relay messages`: list, show, cancel and reschedule pending messages.

-- name: waiting_state
-- The state of a row of relay.outbox that has a run_at. A `keyed` message is parked for its stuck key. A `held` one is parked for
-- a hold or for a destination. This must stay the expression of the index outbox_by_state, or no statement can use that index.
case when run_at < 'infinity' then case when last_error is null then 'later' else 'retrying' end
     when hold is null and destination is null then 'keyed' else 'held' end

-- name: state
-- The state of the row `m` of relay.messages. This corrects the view, which cannot tell a slow destination from an unavailable destination.
-- The `exists` is evaluated only once, and usually avoids a second lookup for each row.
case when m.run_at = 'infinity' and exists ({claims/destinations/working})
      and (select {claims/destinations/is_surplus} from relay.outbox o where o.ctid = m.place) then 'due'
     else m.state end

-- name: failure_source
-- For a row `o` that relay.store_failure wrote, the name of the sink that originally sent the message. Null for other rows.
substring(o.dedupe_key from '^consumed:[0-9]{20}:from:([^:]+):')

-- name: stored_failures
-- The pending and dead messages of these kinds that consumers stored after reading them from the broker of `sink`. A message without an
-- error is waiting behind a failed message of its key. All stored failures lie in one range of the index outbox_dedupe.
select o.message_id, o.kind, o.sink, left(o.last_error, 100) as error
  from relay.sinks s
 cross join lateral (select * from relay.outbox f
                      where f.sink = s.name and f.dedupe_key between 'consumed:0' and 'consumed:1' offset 0) o
 where {admin/messages/failure_source} = %(sink)s and o.kind = any(%(kinds)s::text[])
 union all
select o.message_id, o.kind, o.sink, left(o.error, 100)
  from relay.dead o
 where not o.expired and {admin/messages/failure_source} = %(sink)s and o.kind = any(%(kinds)s::text[])

-- name: of_sink
-- The pending messages of `sink`. Each branch matches an index, so that the messages of other sinks are not read.
select o.ctid as row_ctid, o.* from relay.outbox o where o.sink = %(sink)s and o.run_at is null
 union all
select o.ctid, o.* from relay.outbox o
 where o.sink = %(sink)s and (o.run_at is not null) is true and {admin/messages/waiting_state} = any('{later,retrying,keyed,held}')

-- name: matches
-- Whether the row `m` of relay.messages matches the filters, and has an id above `after`.
m.id > %(after)s and m.id <= %(last)s
and (%(ids)s::bigint[] is null and %(message_ids)s::uuid[] is null
     or %(ids)s::bigint[] is not null and m.id = any(%(ids)s)
     or %(message_ids)s::uuid[] is not null and m.message_id = any(%(message_ids)s))
and (%(sink)s::text is null or m.sink = %(sink)s)
and relay.matches(m.kind, m.key, m.headers, relay.like_of(%(kind)s), %(key)s, %(header)s,
                  %(header_values)s::text[]::jsonb[])
and (%(dedupe_key)s::text is null or m.dedupe_key = %(dedupe_key)s)
and (%(states)s::text[] is null or {admin/messages/state} = any(%(states)s))
and (%(error)s::text is null or strpos(m.last_error, %(error)s) > 0)
and (%(newer_than)s::timestamptz is null or m.created_at >= %(newer_than)s::timestamptz)
and (%(older_than)s::timestamptz is null or m.created_at < %(older_than)s::timestamptz)
and (not %(expires_later)s or m.expires_at is null or m.expires_at > m.run_at)

-- name: wants_ready
(%(states)s::text[] is null or %(states)s::text[] && '{due,claimed}')

-- name: wants_parked
(%(states)s::text[] is null or %(states)s::text[] && '{held,keys}'
 or %(states)s::text[] && '{due}' and exists (select from ({claims/destinations/working}) d where d.sink = coalesce(%(sink)s, d.sink)))

-- name: scanned
-- The matching messages, except ready messages up to the id `read`. No index covers all rows, so each branch matches a partial index, and
-- is skipped if `states` rules it out. The id is tested first, because that is cheapest.
-- After a burst of scheduled messages, stale statistics make outbox_scheduled look empty, although it holds the messages of all sinks. So
-- if a sink is given, a subquery hides that index's predicate, and the planner uses outbox_by_state instead.
select m.id, m.place from relay.messages m
 where m.run_at is null and m.id > %(read)s and %(read)s::bigint < %(last)s and {admin/messages/wants_ready} and {admin/messages/matches}
 union all
select m.id, m.place from relay.messages m
 where {admin/messages/matches} and (m.run_at is not null) is true
   and m.run_at < case when %(sink)s::text is null then 'infinity' else (select 'infinity'::timestamptz) end
   and (%(states)s::text[] is null or %(states)s::text[] && '{later,retrying}')
 union all
select m.id, m.place from relay.messages m
 where {admin/messages/matches} and m.run_at = 'infinity' and %(parked)s and {admin/messages/wants_parked}

-- name: count
-- A scan for the number of matching messages, and their highest id.
select count(*), coalesce(max(id), 0) from ({admin/messages/scanned}) m

-- name: find_any
-- A scan for the ids and ctids of any matching messages. It stops once it has enough.
select id, place from ({admin/messages/scanned}) m limit %(messages)s

-- name: find
-- A scan for the ids and ctids of the next page of matching messages, in id order.
select id, place from ({admin/messages/scanned}) m order by id limit %(messages)s

-- name: find_ready
-- Like `find`, but reads only the first ready messages of each shard: enough to find `expected` messages if most of them match. The last
-- column is the id up to which all ready messages were read. If nothing matches, a single row returns only that id.
with recursive shards as (
  (select o.sink, o.shard from relay.outbox o where o.run_at is null and {admin/messages/wants_ready} order by o.sink, o.shard limit 1)
  union all
  select later.sink, later.shard
    from shards
   cross join lateral (
         select o.sink, o.shard from relay.outbox o
          where o.run_at is null and (o.sink, o.shard) > (shards.sink, shards.shard)
          order by o.sink, o.shard
          limit 1) later
), scanned as materialized (
  select slice.*, ready.*
    from (select sink, shard, least(%(expected)s, 100) + (2 * %(expected)s::bigint + 1000) / count(*) over () as share
            from shards
           where sink = coalesce(%(sink)s, sink)) slice
   cross join lateral (
         select m.id, m.place, {admin/messages/matches} as matches
           from relay.messages m
          where m.sink = slice.sink and m.shard = slice.shard and m.run_at is null and m.id > %(after)s and m.id <= %(last)s
            and (%(ids)s::bigint[] is null or %(message_ids)s::uuid[] is not null or m.id = any(%(ids)s))
          order by m.id
          limit slice.share) ready
), scan_end as (
  select coalesce(min(id), %(last)s) as id
    from (select max(id) as id from scanned group by sink, shard, share having count(*) = share) truncated_shards
)
select page.id, page.place, scan_end.id
  from scan_end
  left join lateral (select id, place from scanned where matches and id <= scan_end.id order by id limit %(messages)s) page on true
 order by page.id

-- name: describe
-- The messages that still have the ctids from `find`, without headers and payload. Text is returned as bytes, as in admin/dead/page.
select m.id, m.sink, convert_to(m.kind, getdatabaseencoding()), convert_to(left(m.key, 2000), getdatabaseencoding()),
       m.message_id, convert_to(m.dedupe_key, getdatabaseencoding()), {admin/messages/state}, m.attempts, m.last_error, m.created_at,
       nullif(m.run_at, 'infinity'), m.expires_at
  from relay.messages m
 where m.place = any(%(ctids)s) and m.id in (select unnest(%(ids)s::bigint[])) is true
 order by m.id

-- name: details
-- The remaining fields of one message and, if it is parked or its sink is paused or unavailable, the reason.
select coalesce(o.priority, 'normal'), o.max_attempts, o.on_duplicate, coalesce(o.deaths, 0),
       coalesce(o.prior_tokens, '{}'), coalesce(o.past_errors, '{}'),
       case when o.run_at is null
            then coalesce((select 'its sink is paused: ' || s.paused_reason from relay.sinks s where s.name = o.sink),
                          (select 'its sink is unavailable: ' || min(r.circuits ->> o.sink) from relay.live_relays r))
            when o.run_at < 'infinity' then null
            when o.hold is not null then format('on hold %%s: relay holds', o.hold)
            when (o.sink, o.destination) in ({claims/destinations/working})
            then format('destination "%%s" works, and has no room for it yet', o.destination)
            when o.destination is not null then format('destination "%%s" is unavailable', o.destination)
            else (select 'its key waits: ' || coalesce(k.reason, 'for an earlier message') from relay.stuck_keys k
                   where k.sink = o.sink and k.key_hash = relay.hash_of(o.key, null) and k.key = o.key) end
  from relay.outbox o
 where o.ctid = any(%(ctids)s) and o.id = %(id)s

-- name: headers
-- The headers of a live message, as bytes.
select convert_to(headers::text, getdatabaseencoding()) from relay.outbox where ctid = any(%(ctids)s) and id = %(id)s

-- name: payload
-- The payload (JSON as bytes) and the body of a live message.
select convert_to(payload::text, getdatabaseencoding()), body from relay.outbox where ctid = any(%(ctids)s) and id = %(id)s

-- name: lock
-- Lock the messages that still have the ctids from `find`. Returns for each whether the broker may have it, and whether the order
-- of its key depends on it.
select o.ctid, o.id, o.prior_tokens is not null,
       o.key is not null and coalesce(o.run_at, 'infinity') = 'infinity'
       and exists (select from relay.sinks s where s.name = o.sink and s.shards > 0)
  from relay.outbox o
 where o.ctid = any(%(ctids)s) and o.id in (select unnest(%(ids)s::bigint[])) is true
   for update of o skip locked

-- name: preview
-- For a dry run: the results that `lock` and `unclaimed` would give, without taking locks.
select o.id not in (select unnest(c.ids) from relay.claims c), o.prior_tokens is not null,
       o.key is not null and coalesce(o.run_at, 'infinity') = 'infinity'
       and exists (select from relay.sinks s where s.name = o.sink and s.shards > 0)
  from relay.outbox o
 where o.ctid = any(%(ctids)s) and o.id in (select unnest(%(ids)s::bigint[])) is true

-- name: unclaimed
-- The locked rows that are unclaimed. They cannot be claimed until this transaction ends.
select unnest(relay.unclaimed(%(ctids)s, %(wait)s))

-- name: withdraw
select relay.withdraw(%(ctids)s)

-- name: cancel
delete from relay.outbox where ctid = any(%(ctids)s)

-- name: set_run_at
select relay.set_run_at(%(ctids)s, %(run_at)s::timestamptz)

-- name: hand_over
-- Make scheduled messages ready, with their time in the header that the sink passes on to the broker.
update relay.outbox
   set headers = coalesce(headers, '{}') || jsonb_build_object('relay.at', extract(epoch from run_at)),
       run_at = null, due_at = clock_timestamp()
 where ctid = any(%(ctids)s)
