-- Destinations that take no messages. Index: destinations_pkey.
select sink, left(destination, 200) as name, left(reason, 300) as reason, since, retry_at
  from (select * from relay.destinations order by sink, destination limit %(window)s) d
 where failures > 0
 limit %(rows)s
