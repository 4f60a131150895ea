-- Buckets of a hand-over that the old sink is not done with: it has a keyed message from before, ready, claimed or behind a
-- stuck key; or a blocked key; or it still waits for the bucket itself. A scheduled message has no order before its time.
-- Only so many ready messages are looked at: where there are more, every bucket counts.
with h as materialized (
  select * from relay.handovers where id = %(id)s and unsent <> '{}'
), ready as materialized (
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
