-- Messages and keys by sink and state, through the indexes that claims and their upkeep use. No count goes beyond `most` rows;
-- the last column says that it stopped there. Ready messages include the claimed ones.
-- Writers may name any sink. Such names are found by one probe of the index each, and only the first few.
with recursive named (sink, nth) as (
  select (select min(o.sink) from relay.outbox o where o.run_at is null), 1
  union all
  select (select min(o.sink) from relay.outbox o where o.run_at is null and o.sink > named.sink), named.nth + 1
    from named
   where named.sink is not null and named.nth < 20 + (select count(*) from relay.sinks)
), names (sink) as (
  select name from relay.sinks union select 'unrouted' union select sink from named where sink is not null
)
select names.sink, part.state, part.number, part.cut
  from names
 cross join lateral (
       select 'ready', count(*), count(*) = %(most)s
         from (select from relay.outbox o where o.sink = names.sink and o.run_at is null limit %(most)s) ready
       union all
       select state, count(*), sum(count(*)) over () = %(most)s
         from (select m.state from relay.messages m where m.sink = names.sink and m.run_at = 'infinity' limit %(most)s) parked
        group by state
       union all
       select case when expired then 'expired' else 'dead' end, count(*), sum(count(*)) over () = %(most)s
         from (select d.expired from relay.dead d where d.sink = names.sink order by d.id desc limit %(most)s) dead
        group by expired
       union all
       select case when blocked then 'blocked_keys' else 'stuck_keys' end, count(*), sum(count(*)) over () = %(most)s
         from (select k.retry_at is null as blocked from relay.stuck_keys k where k.sink = names.sink limit %(most)s) keys
        group by blocked) part (state, number, cut)
