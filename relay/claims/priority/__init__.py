"""Priority and fairness: which messages of a backlog the next claim takes.

A *level* is a priority as a number, and 0 is the most urgent. A *group* is the messages with the same `fair_group`,
such as those of one tenant. A *share* in this package is one group at one level, and has nothing to do with buckets.

A queue asks `chooser.py` for a choice of messages, and `choice.py` makes it. `shares.py` records whose turn it is.
`groups.py` and `ordinary_rows.py` find the messages. In an ordered sink, `overtaking.py` then keeps the order of each
key. All limits in this package count things such as messages or rows, and none is a duration.
"""
