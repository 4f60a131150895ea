-- Messages in some pages of the table that can go back as jobs. One that may have been sent already goes only by force.
select o.ctid::text
  from relay.outbox o
 where o.ctid >= %(first)s::tid and o.ctid < %(past)s::tid and o.sink = %(sink)s
   and o.native is not null and o.headers ->> 'adopted_from' = %(adoption)s and (o.prior_tokens is null or %(force)s)
 order by o.id
   for update
