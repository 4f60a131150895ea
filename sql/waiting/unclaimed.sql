-- Of locked rows those that no claim has, or gets before this transaction ends.
select unnest(relay.unclaimed(%(ctids)s, %(wait)s))
