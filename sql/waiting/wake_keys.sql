-- A key goes on at once if the message that left it was the first that waited. A blocked key stays blocked. A note whose key a
-- settle has locked is left for the next time. Answers how many notes are done.
with notes as materialized (
  select w.nth, w.sink, w.key_hash, w.id,
         (select count(*) from relay.stuck_keys k where k.sink = w.sink and k.key_hash = w.key_hash) as keys,
         array(select k.ctid from relay.stuck_keys k where k.sink = w.sink and k.key_hash = w.key_hash
                  for update skip locked) as locked
    from (select * from relay.withdrawn order by nth limit %(messages)s for update skip locked) w
), woken as (
  update relay.stuck_keys
     set retry_at = now()
   where retry_at is not null
     and ctid = any(array(
           select unnest(n.locked) from notes n
            where (select o.id from relay.outbox o
                    where o.sink = n.sink and relay.hash_of(o.key, null) = n.key_hash and o.run_at = 'infinity' and o.id < n.id
                    limit 1) is null))
)
delete from relay.withdrawn where nth = any(array(select nth from notes where keys = cardinality(locked)))
