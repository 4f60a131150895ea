-- A page of live messages in id order: where they are, and on demand how many there are in all, and the highest id. No index
-- has all ids. Ready messages are read shard by shard, each only as far as a page can reach; the others are all looked at.
with recursive chosen as not materialized (
  select m.place, m.id, m.sink, m.shard, m.run_at
    from relay.messages m
   where m.id > %(after)s and m.id <= %(last)s
     and (%(ids)s::bigint[] is null and %(message_ids)s::uuid[] is null
          or %(ids)s::bigint[] is not null and m.id = any(%(ids)s)
          or %(message_ids)s::uuid[] is not null and m.message_id = any(%(message_ids)s))
     and (%(sink)s::text is null or m.sink = %(sink)s)
     and relay.matches(m.kind, m.key, m.headers, relay.like_of(%(kind)s), %(key)s, %(header)s,
                       %(header_values)s::text[]::jsonb[])
     and (%(dedupe_key)s::text is null or m.dedupe_key = %(dedupe_key)s)
     and (%(states)s::text[] is null or m.state = any(%(states)s))
     and (%(error)s::text is null or strpos(m.last_error, %(error)s) > 0)
     and (%(newer_than)s::timestamptz is null or m.created_at >= %(newer_than)s::timestamptz)
     and (%(older_than)s::timestamptz is null or m.created_at < %(older_than)s::timestamptz)
), shards as (
  (select o.sink, o.shard from relay.outbox o where o.run_at is null order by o.sink, o.shard limit 1)
  union all
  select later.sink, later.shard
    from shards
   cross join lateral (
         select o.sink, o.shard from relay.outbox o
          where o.run_at is null and (o.sink, o.shard) > (shards.sink, shards.shard)
          order by o.sink, o.shard
          limit 1) later
), total as (
  select count(*) as messages, max(c.id) as last
    from (select id from chosen where run_at is null
          union all select id from chosen where run_at < 'infinity'
          union all select id from chosen where run_at = 'infinity') c
   where %(count)s
), page as materialized (
  select ready.place, ready.id
    from shards
   cross join lateral (
         select c.place, c.id from chosen c
          where c.sink = shards.sink and c.shard = shards.shard and c.run_at is null
          order by c.id
          limit %(messages)s) ready
  union all
  select place, id from chosen where run_at < 'infinity'
  union all
  select place, id from chosen where run_at = 'infinity'
)
select first.id, first.place, total.messages, total.last
  from (select id, place from page order by id limit %(messages)s) first
 cross join total
 order by first.id
