"""Priority and fairness: which messages of a backlog the next claim takes.

A queue asks `chooser.py`. `choice.py` follows the account in `shares.py`, with the messages that `groups.py` and
`ordinary_rows.py` find. In an ordered sink, `overtaking.py` then keeps the order of each key.
Every limit here is a count, and none is a time.
"""
