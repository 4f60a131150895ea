-- As counts.sql, for messages that wait for a time. Their index does not begin with the sink, and each row is a random read of
-- the table: so this count has a lower bound and a time-out of its own. Retries are near, and are counted before distant schedules.
select sink, state, count(*), sum(count(*)) over () = %(most)s
  from (select case when o.sink = 'unrouted' or o.sink in (select name from relay.sinks) then o.sink else '' end as sink,
               case when o.last_error is null then 'later' else 'retrying' end as state
          from relay.outbox o where o.run_at < 'infinity' order by o.run_at limit %(most)s) scheduled
 group by sink, state
