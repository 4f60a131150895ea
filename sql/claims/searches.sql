-- Searches: the choice of messages for a claim that does not take the oldest ones. Run by relay/claims/outages/searches.py.

-- name: find
-- Select the `newest` ready messages of a sink, and `random` messages from one shard. Picking random ids would favour messages that follow
-- a gap in the ids. So the statement reads `sampled` consecutive messages from a random id on, wrapping around at the end, and picks among
-- those. As in a claim, each shard is read from its watermark or its first returned message.
with slices as materialized (
  select (watermarks.ordinal - 1)::smallint as shard, least(watermarks.watermark, {claims/claims/returned_after}) as after
    from unnest(%(watermarks)s::bigint[]) with ordinality as watermarks (watermark, ordinal)
), last_ready as materialized (
  select slice.shard, slice.after, last_row.id
    from slices slice
   cross join lateral (select o.id from relay.outbox o
                        where o.sink = %(sink)s and o.shard = slice.shard and o.run_at is null and o.id > slice.after
                        order by o.id desc limit 1) last_row
), sample_start as materialized (
  select last_row.shard, last_row.after, first_row.id + floor(random() * (last_row.id - first_row.id + 1))::bigint as id
    from (select * from last_ready order by random() limit 1) last_row
   cross join lateral (select o.id from relay.outbox o
                        where o.sink = %(sink)s and o.shard = last_row.shard and o.run_at is null and o.id > last_row.after
                        order by o.id limit 1) first_row
), candidates as (
  (select newest.*
     from last_ready
    cross join lateral (select o.id, o.ctid as row_ctid, o.shard, o.key, o.message_id from relay.outbox o
                         where o.sink = %(sink)s and o.shard = last_ready.shard and o.run_at is null and o.id > last_ready.after
                         order by o.id desc limit %(newest)s) newest
    order by newest.id desc
    limit %(newest)s)
  union all
  (select sample.*
     from sample_start
    cross join lateral (
          (select o.id, o.ctid as row_ctid, o.shard, o.key, o.message_id from relay.outbox o
            where o.sink = %(sink)s and o.shard = sample_start.shard and o.run_at is null and o.id >= sample_start.id
            order by o.id limit %(sampled)s)
          union all
          (select o.id, o.ctid as row_ctid, o.shard, o.key, o.message_id from relay.outbox o
            where o.sink = %(sink)s and o.shard = sample_start.shard and o.run_at is null
              and o.id > sample_start.after and o.id < sample_start.id
            order by o.id limit %(sampled)s)
          limit %(sampled)s) sample
    order by random()
    limit %(random)s)
)
select id, row_ctid, shard, relay.hash_of(key, message_id) from candidates
