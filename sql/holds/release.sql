-- Release some messages and some keys of a hold that has ended; answers how many of each. Relays unpark the messages of a key
-- that is due. If nothing is left, the hold is deleted.
with messages as (
  update relay.outbox
     set run_at = nullif(run_at, 'infinity'), due_at = clock_timestamp(), hold = null
   where ctid = any(array(select o.ctid from relay.outbox o where o.hold = %(hold)s order by o.id limit %(most)s
                             for update skip locked))
  returning id
), keys as (
  update relay.stuck_keys
     set retry_at = case when retry_at is not null then now() end, reason = null, hold = null
   where ctid = any(array(select k.ctid from relay.stuck_keys k where k.hold = %(hold)s limit %(most)s
                             for update skip locked))
  returning sink
), over as (
  delete from relay.holds
   where ctid = any(array(select h.ctid from relay.holds h where h.id = %(hold)s and h.until <= now() for update skip locked))
     and not exists (table messages) and not exists (table keys)
)
select (select count(*) from messages), (select count(*) from keys)
