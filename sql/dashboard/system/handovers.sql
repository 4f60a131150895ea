-- Buckets that are on their way from one ordered sink to another.
select old_sink, new_sink, cardinality(buckets) as buckets, reason, since from relay.handovers order by id limit %(rows)s
