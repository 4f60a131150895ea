-- A claim is a row of relay.claims, and no longer marks its messages.

-- The earlier schema counted an attempt at its claim, and the reaper would now count it again.
update relay.outbox
   set attempts = attempts - 1, claim_token = null
 where ctid = any(array(
         select found.place
           from relay.claims c
          cross join unnest(c.ids) as claimed (id)
          cross join lateral (
                select o.ctid as place
                  from relay.outbox o
                 where o.sink = c.sink and o.shard = 0 and o.run_at is null and o.id = claimed.id
                   and o.claim_token = c.token and o.attempts > 0
                 limit 1) found
          where c.shards is null));
drop trigger unclaim on relay.outbox;
drop function relay.unclaim();
