-- What the source of a replay has not delivered yet: ready, scheduled, waiting; each has its index. A dead message counts
-- while it blocks its key, because the later ones wait for it. Messages of replays are left out as in choose.sql.
select m.place::text, m.id
  from (select o.ctid as place, o.id, o.kind, o.headers, o.created_at
          from relay.outbox o where o.sink = %(source)s and o.run_at is null
         union all
        select o.ctid, o.id, o.kind, o.headers, o.created_at
          from relay.outbox o where o.sink = %(source)s and o.run_at < 'infinity'
         union all
        select o.ctid, o.id, o.kind, o.headers, o.created_at
          from relay.outbox o where o.sink = %(source)s and o.run_at = 'infinity'
         union all
        select null, d.id, d.kind, d.headers, d.created_at
          from relay.stuck_keys k
          join relay.dead d on d.sink = k.sink and d.id > k.upto and d.key = k.key and not d.expired
         where k.sink = %(source)s and k.retry_at is null) m
 where (%(kind_like)s::text is null or m.kind like %(kind_like)s)
   and not exists (select from relay.replays r
                    where r.source = %(source)s and r.target = %(source)s
                      and to_jsonb(r.id) = m.headers -> 'relay.replay' and r.started_at >= m.created_at)
 limit %(most)s
