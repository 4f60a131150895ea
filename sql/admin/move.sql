-- `relay messages move`: give pending messages to another sink. `admin/rerouting/reroute` makes the change.

-- name: sinks
-- Whether each of the two sinks is ordered, and why the old one is paused.
select coalesce(bool_or(shards > 0) filter (where name = %(sink)s), false),
       coalesce(bool_or(shards > 0) filter (where name = %(to_sink)s), false),
       min(paused_reason) filter (where name = %(sink)s)
  from relay.sinks

-- name: page
-- The next matching messages in id order, with their stored sizes in bytes. The key's hash is returned if the message must stay in order
-- with its key. That does not apply to scheduled messages, which have no order until they are due.
select m.id, m.place,
       case when %(keeps_order)s and o.key is not null and coalesce(o.run_at, 'infinity') = 'infinity'
            then relay.hash_of(o.key, null) end,
       coalesce(pg_column_size(o.payload), pg_column_size(o.body))::bigint + coalesce(pg_column_size(o.headers), 0)
  from ({admin/messages/scanned}) m
 cross join lateral (select * from relay.outbox o where o.ctid = m.place offset 0) o
 where (not %(as_routed)s
        or {admin/messages/failure_source} is null
           and (select bool_or(r.sink = %(to_sink)s) and not bool_or(r.sink = %(sink)s)
                  from relay.routes r
                 where o.kind like r.kind_like
                   and relay.bucket_of(o.key, o.dedupe_key, o.message_id) between r.lo and r.hi - 1))
 order by m.id
 limit %(messages)s

-- name: verdicts
-- For each message that still has its ctid, return the reason to skip it, or 'changed' if it can be moved. 'in_order' means that the
-- message waits behind a dead message of its key, or for a hand-over from a third sink.
select o.id, o.ctid,
       case when o.id in (select unnest(c.ids) from relay.claims c where c.sink = %(sink)s) then 'too_late'
            when o.prior_tokens is not null and not %(force)s then 'in_doubt'
            when {admin/messages/failure_source} = %(to_sink)s then 'consumed'
            when o.copies > 1 and not %(copies)s then 'fanned_out'
            when o.dedupe_key is not null and o.on_duplicate is null
             and (select true from relay.outbox t
                   where t.sink = %(to_sink)s and t.dedupe_key = o.dedupe_key
                     and (o.headers ? 'relay.schedule'
                          or t.kind = o.kind and t.prior_tokens is null
                             and not exists (select from relay.claims c where c.sink = t.sink and t.id = any(c.ids)))
                     and (t.expires_at > greatest(clock_timestamp(), nullif(t.run_at, 'infinity'))) is not false
                   limit 1) then 'duplicate'
            when %(force)s or not %(keeps_order)s or o.key is null or o.run_at < 'infinity' then 'changed'
            when (select k.retry_at is null and o.id > k.upto from relay.stuck_keys k
                   where k.sink = o.sink and k.key_hash = relay.hash_of(o.key, null) and k.key = o.key) then 'in_order'
            when exists (select from relay.handovers h
                          where h.new_sink = o.sink and h.old_sink <> %(to_sink)s and o.id > h.id and o.kind like any (h.new_kinds)
                            and relay.bucket_of(o.key, null, null) = any (h.buckets)) then 'in_order'
            else 'changed' end
  from relay.outbox o
 where o.ctid = any(array(select unnest(%(ctids)s::tid[]))) and o.id in (select unnest(%(ids)s::bigint[])) is true

-- name: lock
{admin/move/verdicts}
   for update of o skip locked
