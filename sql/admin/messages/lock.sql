-- Lock messages that are still where they were found. Of each: whether the broker may have it, and whether
-- it has a place in the order of a key.
select o.ctid, o.id, o.prior_tokens is not null,
       o.key is not null and coalesce(o.run_at, 'infinity') = 'infinity'
       and exists (select from relay.sinks s where s.name = o.sink and s.shards > 0)
  from relay.outbox o
 where o.ctid = any(%(ctids)s) and o.id in (select unnest(%(ids)s::bigint[])) is true
   for update of o skip locked
