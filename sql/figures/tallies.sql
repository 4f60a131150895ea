-- What all relays did in a minute. It ends half a period ago: the reader has just told its own tally, and one at the very edge
-- would be inside in some readings and outside in others.
select sink, delivered, failed, latencies
  from relay.figures_tallies
 where told_at > now() - interval '62.5 seconds' and told_at <= now() - interval '2.5 seconds'
