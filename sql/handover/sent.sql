-- Buckets that wait for nothing but the consumers of a sink.
select h.id, array(select b from unnest(h.buckets) b where b <> all (h.unsent))
  from relay.handovers h
 where h.old_sink = %(sink)s and not h.buckets <@ h.unsent
