-- Holds, by which an operator stops messages: `relay hold`, `relay holds`, `relay release-hold`.

-- name: create
insert into relay.holds (sink, kind, key, header, header_values, reason, until)
values (%(sink)s, %(kind)s, %(key)s, %(header)s, %(header_values)s::text[]::jsonb[], %(reason)s,
        coalesce(clock_timestamp() + make_interval(secs => %(seconds)s), 'infinity'))
returning id

-- name: park
-- Park locked messages that match a hold. In an ordered sink, the message's key becomes stuck, so only its earlier messages may be sent. A
-- key that is already stuck at an earlier message is not changed: a claim applies the hold when it reaches this message. As a fallback, a
-- key on hold is retried once a day.
with parked as (
  update relay.outbox o
     set run_at = 'infinity', destination = null,
         hold = case when o.key is null or (select s.shards = 0 from relay.sinks s where s.name = o.sink) is not false
                     then %(hold)s::bigint end
   where o.ctid = any(%(ctids)s)
  returning o.sink, o.key, o.id, o.hold is null as by_key
)
insert into relay.stuck_keys as stuck (sink, key_hash, key, upto, retry_at, reason, hold)
select sink, relay.hash_of(key, null) as key_hash, key, min(id) - 1, clock_timestamp() + interval '1 day',
       format('on hold %%s: relay holds', %(hold)s::bigint), %(hold)s::bigint
  from parked
 where by_key
 group by sink, key
 order by sink, key_hash, key
    on conflict (sink, key_hash, key_digest) do update
   set upto = excluded.upto, destination = null,
       retry_at = case when stuck.retry_at is not null then excluded.retry_at end,
       reason = case when stuck.retry_at is not null then excluded.reason else stuck.reason end,
       hold = case when stuck.retry_at is not null then excluded.hold end
 where excluded.upto < stuck.upto

-- name: lock_ahead
-- Check the next `each` ready messages of every shard. Lock those that match a hold, and return their ctids and holds.
select (select l.ctid from relay.outbox l where l.ctid = candidate.row_ctid for update skip locked), candidate.hold
  from generate_series(0, %(shards)s - 1) as slice (shard)
 cross join lateral (
       select o.ctid as row_ctid, relay.hold_of(o.sink, o.kind, o.key, o.headers) as hold
         from relay.outbox o
        where o.sink = %(sink)s and o.shard = slice.shard and o.run_at is null and o.id > %(after)s
        order by o.id
        limit %(each)s) candidate
 where candidate.hold is not null

-- name: list
-- The active holds, each with the number of messages that wait for it, including later messages of the same keys.
select h.id, h.sink, h.kind, h.key, h.header, h.header_values[1]::text, h.reason, h.role, h.since, nullif(h.until, 'infinity'),
       (select count(*) from relay.outbox o where o.hold = h.id)
       + (select coalesce(sum((select count(*) from relay.outbox o
                                where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.key = k.key
                                  and o.run_at = 'infinity')), 0)::bigint
            from relay.stuck_keys k where k.hold = h.id)
  from relay.holds h
 where h.until > now()
 order by h.id

-- name: end
-- End holds: from the commit on, claims ignore them. Their rows stay until their messages are released.
update relay.holds set until = now() where until > now() and (%(ids)s::bigint[] is null or id = any(%(ids)s))
returning id

-- name: release
-- Release a batch of the messages and keys of a hold that has ended, and return both counts. Relays then unpark the messages of
-- those keys. The hold is deleted once nothing is left.
with messages as (
  update relay.outbox
     set run_at = nullif(run_at, 'infinity'), due_at = clock_timestamp(), hold = null, returned_xid = pg_current_xact_id()::text::bigint
   where ctid = any(array(select o.ctid from relay.outbox o where o.hold = %(hold)s order by o.id limit %(most)s
                             for update skip locked))
  returning id
), keys as (
  update relay.stuck_keys
     set retry_at = case when retry_at is not null then now() end, reason = null, hold = null
   where ctid = any(array(select k.ctid from relay.stuck_keys k where k.hold = %(hold)s limit %(most)s
                             for update skip locked))
  returning sink
), deleted_hold as (
  delete from relay.holds
   where ctid = any(array(select h.ctid from relay.holds h where h.id = %(hold)s and h.until <= now() for update skip locked))
     and not exists (table messages) and not exists (table keys)
)
select (select count(*) from messages), (select count(*) from keys)
