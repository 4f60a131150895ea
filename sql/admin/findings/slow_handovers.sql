-- Hand-overs that have made keys wait for more than a minute.
select format('sink "%s" waits for a hand-over from sink "%s" since %s UTC; buckets with messages there: %s, that its '
              'consumers have not passed (only relays with consumer_groups look): %s. '
              'See relay status and relay keys blocked --sink %2$s',
              h.new_sink, h.old_sink, to_char(h.since at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS'), cardinality(h.unsent),
              cardinality(h.buckets) - cardinality(h.unsent))
  from relay.handovers h
 where h.buckets <> '{}' and h.since < now() - interval '1 minute'
 order by h.id
