"""The `rate` and `window` of a sink, which limit all relays together through one row of `relay.paces`.

Start with `limiter.py`: a worker reads that row before a claim, and charges its batch to the row before a send.
`state.py` interprets the row. `window.py` is the thread that polls the broker.
"""
