select relay.withdraw(%(ctids)s)
