select kind, sink, lo, hi from relay.routes order by kind, lo, sink
