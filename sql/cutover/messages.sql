-- What the relay has of an adoption: waiting, and how long the oldest has; failed before; how many could go back; dead;
-- delivered a second during the last minute; rows that wait for their shadow copies; the rate of relays that make way.
select count(*), extract(epoch from clock_timestamp() - min(o.created_at))::float8,
       count(*) filter (where o.last_error is not null),
       count(*) filter (where o.native is not null and o.prior_tokens is null
                          and (select c.finished_at is null from relay.cutovers c where c.adoption = %(adoption)s)),
       (select count(*) from relay.dead d where d.sink = %(sink)s and d.headers ->> 'adopted_from' = %(adoption)s),
       (select count(*) / 60::float8 from relay.ledger l where l.adoption = %(adoption)s and l.at > now() - interval '1 minute'),
       (select count(*) from relay.shadow_jobs s where s.adoption = %(adoption)s),
       -- A rollback runs this too: nothing that a relay says may make it fail.
       (select max(substring(r.adoptions -> %(adoption)s ->> 'shared_rate' from '^[0-9]{1,18}$')::bigint) from relay.live_relays r)
  from relay.outbox o
 where o.sink = %(sink)s and o.headers ->> 'adopted_from' = %(adoption)s
