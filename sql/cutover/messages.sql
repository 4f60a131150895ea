-- What the relay has of an adoption: waiting, and how long the oldest has; failed before; how many could go back; dead.
select count(*), extract(epoch from clock_timestamp() - min(o.created_at))::float8,
       count(*) filter (where o.last_error is not null),
       count(*) filter (where o.native is not null and o.prior_tokens is null),
       (select count(*) from relay.dead d where d.sink = %(sink)s and d.headers ->> 'adopted_from' = %(adoption)s)
  from relay.outbox o
 where o.sink = %(sink)s and o.headers ->> 'adopted_from' = %(adoption)s
