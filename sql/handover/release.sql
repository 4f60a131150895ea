-- Keys whose bucket no longer waits are due now. Releasing is always safe: each claim asks for hand-overs again.
update relay.stuck_keys
   set retry_at = now(), reason = null
 where ctid = any (array(
         select k.ctid
           from relay.handovers h
           join relay.stuck_keys k on k.sink = h.new_sink and k.reason = h.reason
          where h.id = %(id)s and k.retry_at is not null and relay.bucket_of(k.key, null, null) <> all (h.buckets)
          limit %(keys)s
            for update of k skip locked))
