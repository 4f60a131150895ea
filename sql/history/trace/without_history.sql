select s.name from relay.sinks s where s.history is null and s.name = coalesce(%(sink)s, s.name) order by s.name
