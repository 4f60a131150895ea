"""A Celery application whose tasks are written to the outbox. docs/writing/celery.md is its manual.

Celery's own client builds each message. `app.py` hands it the producer of `producer.py`, which sends nothing:
`rows.py` makes rows of the message, and `transactions.py` finds their transaction. `joined.py` and `waiting.py` write
them there. Without a transaction, `sends.py` writes them through `pool.py`, or else `bypasses.py` notes
why they went straight to the broker. `control.py` lists and cancels them.
"""

import os

from relay.celery import results as results
from relay.celery.app import Celery
from relay.celery.transactions import asend, bind

__all__ = ["Celery", "asend", "bind"]

if os.environ.get("OUTBOX_RELAY_REPORT"):
    import relay.report  # noqa: F401
