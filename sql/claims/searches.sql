-- Searches: the choice of messages for a claim that does not take the oldest ones. Run by relay/claims/outages/searches.py.

-- name: find
-- Select the `newest` ready messages of a sink, and `random` messages from one shard. Picking random ids would favour messages that follow
-- a gap in the ids. So the statement reads `sampled` consecutive messages from a random id on, wrapping around at the end, and picks among
-- those. As in a claim, each shard is read from its watermark or its first returned message.
with slices as materialized (
  select (marks.nth - 1)::smallint as shard, least(marks.watermark, {claims/claims/returned_after}) as after
    from unnest(%(watermarks)s::bigint[]) with ordinality as marks (watermark, nth)
), tops as materialized (
  select slice.shard, slice.after, top.id
    from slices slice
   cross join lateral (select o.id from relay.outbox o
                        where o.sink = %(sink)s and o.shard = slice.shard and o.run_at is null and o.id > slice.after
                        order by o.id desc limit 1) top
), start as materialized (
  select top.shard, top.after, bottom.id + floor(random() * (top.id - bottom.id + 1))::bigint as id
    from (select * from tops order by random() limit 1) top
   cross join lateral (select o.id from relay.outbox o
                        where o.sink = %(sink)s and o.shard = top.shard and o.run_at is null and o.id > top.after
                        order by o.id limit 1) bottom
), found as (
  (select newest.*
     from tops
    cross join lateral (select o.id, o.ctid as place, o.shard, o.key, o.message_id from relay.outbox o
                         where o.sink = %(sink)s and o.shard = tops.shard and o.run_at is null and o.id > tops.after
                         order by o.id desc limit %(newest)s) newest
    order by newest.id desc
    limit %(newest)s)
  union all
  (select run.*
     from start
    cross join lateral (
          (select o.id, o.ctid as place, o.shard, o.key, o.message_id from relay.outbox o
            where o.sink = %(sink)s and o.shard = start.shard and o.run_at is null and o.id >= start.id
            order by o.id limit %(sampled)s)
          union all
          (select o.id, o.ctid as place, o.shard, o.key, o.message_id from relay.outbox o
            where o.sink = %(sink)s and o.shard = start.shard and o.run_at is null and o.id > start.after and o.id < start.id
            order by o.id limit %(sampled)s)
          limit %(sampled)s) run
    order by random()
    limit %(random)s)
)
select id, place, shard, relay.hash_of(key, message_id) from found
