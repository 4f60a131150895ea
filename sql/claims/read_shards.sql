-- Read the messages of claimed shards, in each the oldest, as many as fit. No message is changed. What fits is worked out on
-- rows without payloads. Neighbours in the heap are in different shards, so a little of each is read with fewer pages
-- than much of one. What came back under an old id lies below the shard's watermark, and comes first.
-- Always one is taken; as in claim_rows.sql, it comes alone and without its data where it is too large, where claims died
-- with it, or where the caller asks for it.
with holds as materialized (
  select h.id, relay.like_of(h.kind) as kind_like, h.key, h.header, h.header_values
    from relay.holds h
   where h.until > statement_timestamp() and coalesce(h.sink, %(sink)s) = %(sink)s
), picked as materialized (
  select array_agg(counted.place) as ctids,
         max(counted.size) filter (where counted.suspects > 0 or counted.bytes > %(bytes)s or %(apart)s) as unread
    from (select found.place, found.bytes as size,
                 row_number() over first_to_this as nth,
                 sum(found.bytes) over first_to_this as bytes,
                 count(*) filter (where found.suspect) over first_to_this as suspects
            from (select o.place, o.id, slice.nth,
                         case when %(apart)s
                              then coalesce(octet_length(o.body), pg_column_size(o.payload))
                                   + coalesce(pg_column_size(o.headers), 0)
                              else coalesce(octet_length(o.body),
                                            case when pg_column_compression(o.payload) is null
                                                 then pg_column_size(o.payload)
                                                 else octet_length(o.payload::text) end)
                                   + coalesce(octet_length(o.headers::text), 0) end
                         + coalesce(octet_length(o.key), 0) as bytes,
                         o.deaths >= 2 as suspect
                    from relay.sinks s
                   cross join unnest(%(shards)s::smallint[], %(watermarks)s::bigint[]) with ordinality
                         as slice (shard, watermark, nth)
                   cross join lateral (
                         (select r.ctid as place, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                            from relay.outbox r
                           where r.sink = %(sink)s and r.shard = slice.shard and r.run_at is null
                             and r.id > slice.watermark
                           order by r.id
                           limit %(each)s)
                         union all
                         (select r.ctid as place, r.id, r.key, r.payload, r.body, r.headers, r.deaths
                            from relay.outbox r
                           where r.sink = %(sink)s and r.shard = slice.shard and r.run_at is null
                             and r.due_at is not null and r.id <= slice.watermark
                           order by r.id
                           limit %(each)s)
                         order by id
                         limit %(each)s) o
                   where s.name = %(sink)s and s.paused_at is null and not s.resharding
                     and slice.shard < s.shards
                     and slice.shard <> all (array(
                           select unnest(c.shards) from relay.claims c where c.sink = %(sink)s))
                   limit %(messages)s) found
          window first_to_this as (order by found.nth, found.id rows unbounded preceding)) counted
   where counted.nth = 1 or (not %(apart)s and counted.bytes <= %(bytes)s and counted.suspects = 0)
)
select f.ctid, f.id,
       case when (select unread from picked) is null then f.kind end,
       case when (select unread from picked) is null then f.key end,
       case when (select unread from picked) is null then f.payload end,
       case when (select unread from picked) is null then f.body end,
       case when (select unread from picked) is null then f.headers end,
       f.message_id,
       case when f.attempts > 0 then least(f.attempts, 2147483646) + 1 end, f.created_at, f.prior_tokens, f.max_attempts,
       f.deaths, (select unread from picked), f.destination,
       case when exists (table holds)
            then (select h.id from holds h
                   where relay.matches(f.kind, f.key, f.headers, h.kind_like, h.key, h.header, h.header_values)
                   limit 1) end,
       case when f.expires_at <= statement_timestamp() then true end,
       case when f.due_at > f.created_at and f.last_error is null then f.due_at end, f.shard,
       case when f.key is not null and exists (select from relay.stuck_keys k where k.sink = %(sink)s)
            then (select k.upto from relay.stuck_keys k
                   where k.sink = %(sink)s and k.key_hash = relay.hash_of(f.key, null)
                     and k.key = f.key) end,
       null::timestamptz
  from relay.outbox f
 where f.ctid = any((select ctids from picked)::tid[])
