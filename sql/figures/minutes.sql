-- The points of one sink, or of all (*), through the primary key. Where a point stands for several minutes, it has their peaks.
select date_part('epoch', max(minute)), max(due), max(waiting), max(dead), max(oldest_due_seconds), max(delivered), max(failed),
       max(latency_p50), max(latency_p99)
  from relay.figures_minutes
 where minute > now() - make_interval(secs => %(seconds)s) and sink = %(sink)s
 group by date_bin(make_interval(mins => %(step)s), minute, 'epoch')
