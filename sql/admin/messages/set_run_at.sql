select relay.set_run_at(%(ctids)s, %(run_at)s::timestamptz)
