"""Sinks: adapters from a batch of messages to one broker. Read `base.py`, their contract, and then `memory.py`."""
