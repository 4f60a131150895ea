-- These messages have one more copy now, and relay.cancel changes all copies or none. A cancel that has locked one of them cannot
-- see the new copy: this waits for it, so the join gives up and tries again.
update relay.outbox
   set copies = least(coalesce(copies, 1), 32766) + 1
 where ctid = any(%(ctids)s::tid[]) and dedupe_key is not null
