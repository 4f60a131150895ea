-- Sinks that only due messages name. It jumps through the index from one sink to the next; writers may name any number.
with recursive named (sink) as (
  (select sink from relay.outbox where run_at is null order by sink limit 1)
  union all
  select (select o.sink from relay.outbox o where o.run_at is null and o.sink > named.sink order by o.sink limit 1)
    from named where named.sink is not null
)
select format('messages name the sink "%s", which is not configured', sink),
       format('relay messages list --sink=''%s''', replace(sink, '''', '''\'''''))
  from (select sink from named limit 200) named
 where sink <> 'unrouted' and not exists (select from relay.sinks s where s.name = named.sink)
 order by sink
 limit 20
