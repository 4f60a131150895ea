-- Hand-overs of keys, also called sink switches. When a change of routes moves keys from one ordered sink to another, the new sink must
-- wait until the old sink has sent their earlier messages.
--
-- Each hand-over is a row of relay.handovers. `buckets` lists the buckets that must still wait. `unsent` is the subset for which the old
-- sink may still have messages. The remaining buckets wait only for the old sink's consumers.

-- name: begin
-- Writers are locked out, so all messages below the new id followed the old routes, and all later messages follow the new routes. See also
-- relay.reserve_ids.
insert into relay.handovers (id, old_sink, old_kinds, new_sink, new_kinds, reason, buckets, unsent)
select boundary.id, %(old_sink)s, %(old_kinds)s::text[], %(new_sink)s, %(new_kinds)s::text[],
       format('hand-over: waits for messages of sink "%%s" before id %%s', %(old_sink)s::text, boundary.id),
       %(buckets)s::smallint[], %(buckets)s::smallint[]
  from nextval('relay.outbox_id_seq') as boundary (id)

-- name: waiting
-- The claimed messages that must wait for a hand-over, each with the reason.
-- If buckets were released after the claim was made, a consumer may have stored an earlier message that the claim missed. In that case, all
-- keys wait until the next `release`.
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
-- The rest of a statement whose CTE `h` selects a hand-over. Returns the buckets that `h.old_sink` has not finished, because it:
-- - has a ready, claimed or parked message with a key from before the hand-over,
-- - has a blocked key, or
-- - is itself waiting for the bucket in an earlier hand-over.
-- Scheduled messages are ignored, because they have no order until they are due. If the scan reaches its limit of `messages` ready rows,
-- all buckets in `h.unsent` count as unfinished.
ready as materialized (
  select o.bucket
    from h
   cross join lateral (
         select case when f.kind like any (h.old_kinds) then relay.bucket_of(f.key, null, null) end as bucket
           from relay.outbox f
          where f.sink = h.old_sink and f.run_at is null and f.id < h.id
          limit %(messages)s) o
), unfinished_buckets as (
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
select array(select bucket from unfinished_buckets where bucket is not null)::smallint[]

-- name: unsent
with h as materialized (
  select * from relay.handovers where id = %(id)s and unsent <> '{}'
), {maintenance/sink_switches/unfinished}

-- name: unrun
-- The unfinished buckets of a local sink that consumes from the old sink's broker. Messages that it stored in the outbox have reserved ids
-- from before the hand-over, so the same query finds them.
with h as materialized (
  select id, %(sink)s::text as old_sink, old_kinds, buckets as unsent from relay.handovers where id = %(id)s
), {maintenance/sink_switches/unfinished}

-- name: advance
-- Remove the finished buckets from a hand-over. A bucket is finished when the old sink has sent its messages and, with awaits_consumers,
-- when they have also been `consumed`. Both arrays only shrink, so relays can safely run this concurrently. If the parameter `unsent` is
-- null, that column is not changed.
with new_state as (
  select h.id, remaining.unsent,
         array(select b from unnest(h.buckets) b
                where b = any (remaining.unsent) or s.awaits_consumers and b <> all (%(consumed)s::smallint[])) as buckets
    from relay.handovers h
    left join relay.sinks s on s.name = h.old_sink
   cross join lateral (select array(select b from unnest(h.unsent) b
                                     where b = any (coalesce(%(unsent)s::smallint[], h.unsent))) as unsent) remaining
   where h.id = %(id)s
)
update relay.handovers h
   set unsent = array(select b from unnest(h.unsent) b where b = any (new_state.unsent)),
       buckets = array(select b from unnest(h.buckets) b where b = any (new_state.buckets)),
       changed_at = clock_timestamp()
  from new_state
 where h.id = new_state.id and not (h.unsent <@ new_state.unsent and h.buckets <@ new_state.buckets)

-- name: sent
-- The buckets that the old sink has sent, and that now wait only for its consumers.
select h.id, h.new_sink, array(select b from unnest(h.buckets) b where b <> all (h.unsent))
  from relay.handovers h
 where h.old_sink = %(sink)s and not h.buckets <@ h.unsent
 order by h.id

-- name: release
-- Make the keys of finished buckets due. This is always safe, because each claim checks the hand-overs again.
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
-- Delete a finished hand-over once all its keys are released, and no claim that saw it can still park more keys.
delete from relay.handovers h
 where h.id = %(id)s and h.buckets = '{}' and h.changed_at < now() - interval '2 seconds'
   and not exists (select from relay.claims c where c.sink = h.new_sink and c.claimed_at < h.changed_at + interval '1 second')
   and not exists (select from relay.stuck_keys k where k.sink = h.new_sink and k.reason = h.reason and k.retry_at is not null)
