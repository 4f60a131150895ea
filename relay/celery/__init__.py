"""A Celery application whose tasks are written to the outbox. docs/writing/celery.md is its manual.

Celery's client builds each message. `app.py` gives the client the producer in `producer.py`, which writes to the outbox
instead of the broker. `rows.py` converts the message to rows, and `transactions.py` finds the current transaction.
Without `bind`, it asks `unbound.py` and `tracking.py`. `joined.py` and `waiting.py` write the rows in that transaction.

Without a transaction, `sends.py` writes the rows through `pool.py`. If that fails, the task goes straight to the
broker, and `bypasses.py` logs the reason. `control.py` lists and cancels pending tasks.
"""

import os

from relay.celery import results as results
from relay.celery.app import Celery
from relay.celery.transactions import asend, bind

__all__ = ["Celery", "asend", "bind"]

if os.environ.get("OUTBOX_RELAY_REPORT"):
    import relay.report  # noqa: F401
