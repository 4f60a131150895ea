"""The fenced sinks for Redis Streams, Sidekiq and Celery. Each batch is one call of a script that rejects stale
senders.

Start with `stream.py`. Then read `fence.py`, `plan.py` (the commands), `script.py` (the call) and `fence.lua`.
`guard.py` has the safeguards against losing a message in Redis.
"""
