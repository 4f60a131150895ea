delete from relay.outbox where ctid = any(%(ctids)s)
