"""Handles failing brokers and destinations.

`circuit.py` stops the workers while the whole broker is down. `destinations.py` knows which single destinations are
down, and `parking.py` moves their messages out of the claims' way. `refusals.py`, `pools.py` and `searches.py` deal
with errors that look like an outage but depend on the message. `relay/delivery/recovery.py` connects them to a worker.
"""
