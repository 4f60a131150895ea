select s.history is not null from relay.sinks s where s.name = %(sink)s
