-- Locked messages that a hold matches leave the ready index. One with a key in an ordered sink waits by that key, as behind a
-- failure: the key may be sent up to it. If the key is stuck at an earlier message, it stays as it is, and a claim meets the
-- hold when this message has its turn. A key on hold is looked at once a day all the same.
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
