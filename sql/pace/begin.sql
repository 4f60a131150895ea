insert into relay.paces (sink) select name from relay.sinks where name = %(sink)s on conflict do nothing
