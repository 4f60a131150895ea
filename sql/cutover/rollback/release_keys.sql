-- Keys whose waiting messages were taken back must not make later ones wait. Blocked keys stay.
update relay.stuck_keys
   set retry_at = now()
 where ctid = any (array(select k.ctid from relay.stuck_keys k
                          where k.sink = %(sink)s and k.retry_at > now() for update skip locked))
