-- Sink switches: when routes move keys from one ordered sink to another, the new sink waits until the old one has sent them.

-- name: begin
-- Writers are locked out, so an id that is drawn now separates the old routes from the new. See also relay.reserve_ids.
insert into relay.handovers (id, old_sink, old_kinds, new_sink, new_kinds, reason, buckets, unsent)
select drawn.id, %(old_sink)s, %(old_kinds)s::text[], %(new_sink)s, %(new_kinds)s::text[],
       format('hand-over: waits for messages of sink "%%s" before id %%s', %(old_sink)s::text, drawn.id),
       %(buckets)s::smallint[], %(buckets)s::smallint[]
  from nextval('relay.outbox_id_seq') as drawn (id)

-- name: waiting
-- The messages of a claim that must wait for another sink, each with the reason. If buckets were freed after the claim, it may
-- lack a failure that a consumer has stored in between. Then all keys wait, until the next `release`.
select claimed.id, waits.reason
  from unnest(%(ids)s::bigint[], %(shards)s::smallint[]) as claimed (id, shard)
 cross join lateral (
       select f.kind, f.key from relay.outbox f
        where f.sink = %(sink)s and f.shard = claimed.shard and f.run_at is null and f.id = claimed.id
        limit 1) o
 cross join lateral (
       select h.reason from relay.handovers h
        where h.new_sink = %(sink)s and claimed.id > h.id and o.kind like any (h.new_kinds)
          and (relay.bucket_of(o.key, null, null) = any (h.buckets)
               or o.key is not null and h.next_id is not null
                  and h.changed_at >= (select c.claimed_at from relay.claims c where c.token = %(token)s))
        limit 1) waits

-- name: list
select h.id from relay.handovers h order by h.id

-- name: unfinished
-- The end of a statement that begins with the switch `h`. It gives the buckets that `h.old_sink` has not finished: it has a keyed
-- message from before the switch that is ready, claimed or parked; or a blocked key; or it waits for the bucket in a switch of its
-- own. Scheduled messages have no order before they are due. At most `messages` ready rows are read; if there are more, every
-- bucket of `h.unsent` counts.
ready as materialized (
  select o.bucket
    from h
   cross join lateral (
         select case when f.kind like any (h.old_kinds) then relay.bucket_of(f.key, null, null) end as bucket
           from relay.outbox f
          where f.sink = h.old_sink and f.run_at is null and f.id < h.id
          limit %(messages)s) o
), found as (
  select bucket from ready
   union
  select unnest(h.unsent) from h where (select count(*) from ready) >= %(messages)s
   union
  select relay.bucket_of(k.key, null, null)
    from h
    join relay.stuck_keys k on k.sink = h.old_sink
   where k.retry_at is null and k.upto < h.id
      or (select true from relay.outbox o
           where o.sink = k.sink and relay.hash_of(o.key, null) = k.key_hash and o.run_at = 'infinity'
             and o.id < h.id and o.kind like any (h.old_kinds)
           limit 1)
   union
  select unnest(earlier.buckets) from h join relay.handovers earlier on earlier.new_sink = h.old_sink and earlier.id < h.id
)
select array(select bucket from found where bucket is not null)::smallint[]

-- name: unsent
with h as materialized (
  select * from relay.handovers where id = %(id)s and unsent <> '{}'
), {maintenance/sink_switches/unfinished}

-- name: unrun
-- The same for a local sink that consumes the old sink. What it has stored from the broker has ids from before the switch.
with h as materialized (
  select id, %(sink)s::text as old_sink, old_kinds, buckets as unsent from relay.handovers where id = %(id)s
), {maintenance/sink_switches/unfinished}

-- name: advance
-- Remove buckets that the old sink has sent and, if it awaits consumers, that its consumers have passed. Both lists only
-- shrink, so any relay may do this. A null `unsent` leaves that list as it is.
with next as (
  select h.id, left_over.unsent,
         array(select b from unnest(h.buckets) b
                where b = any (left_over.unsent) or s.awaits_consumers and b <> all (%(consumed)s::smallint[])) as buckets
    from relay.handovers h
    left join relay.sinks s on s.name = h.old_sink
   cross join lateral (select array(select b from unnest(h.unsent) b
                                     where b = any (coalesce(%(unsent)s::smallint[], h.unsent))) as unsent) left_over
   where h.id = %(id)s
)
update relay.handovers h
   set unsent = array(select b from unnest(h.unsent) b where b = any (next.unsent)),
       buckets = array(select b from unnest(h.buckets) b where b = any (next.buckets)),
       changed_at = clock_timestamp()
  from next
 where h.id = next.id and not (h.unsent <@ next.unsent and h.buckets <@ next.buckets)

-- name: sent
-- Buckets that wait only for the consumers of a sink.
select h.id, h.new_sink, array(select b from unnest(h.buckets) b where b <> all (h.unsent))
  from relay.handovers h
 where h.old_sink = %(sink)s and not h.buckets <@ h.unsent
 order by h.id

-- name: release
-- Make keys due whose bucket no longer waits. That is always safe: each claim checks the switches again.
update relay.stuck_keys
   set retry_at = now(), reason = null
 where ctid = any (array(
         select k.ctid
           from relay.handovers h
           join relay.stuck_keys k on k.sink = h.new_sink and k.reason = h.reason
          where h.id = %(id)s and k.retry_at is not null and relay.bucket_of(k.key, null, null) <> all (h.buckets)
          limit %(keys)s
            for update of k skip locked))

-- name: end
-- Delete a finished switch, once no claim that saw it can still park keys, and all keys are released.
delete from relay.handovers h
 where h.id = %(id)s and h.buckets = '{}' and h.changed_at < now() - interval '2 seconds'
   and not exists (select from relay.claims c where c.sink = h.new_sink and c.claimed_at < h.changed_at + interval '1 second')
   and not exists (select from relay.stuck_keys k where k.sink = h.new_sink and k.reason = h.reason and k.retry_at is not null)
