-- One point a minute of one sink, or of all (*), through the primary key.
select extract(epoch from minute)::float8, due, waiting, dead, oldest_due_seconds, delivered, failed, latency_p50, latency_p99
  from relay.figures_minutes
 where minute > now() - make_interval(secs => %(seconds)s) and sink = %(sink)s
 order by minute
