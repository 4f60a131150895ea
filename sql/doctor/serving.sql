-- The sinks in the configurations of the relays that run, and where these would deliver them.
select sink, destination, string_agg(distinct coalesce(host, worker), ', ')
  from relay.serving
 group by sink, destination
 order by sink, destination
