"""Delivers messages in three steps: claim, send and settle. No transaction is open during a send.

Read `batch_engine.py` for sinks that take whole batches, and `call_engine.py` for those whose messages end one by one.
`engine.py` has the steps that both share.
"""
