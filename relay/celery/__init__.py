"""A Celery application whose tasks are written to the outbox. docs/writing/celery.md is its manual.

Celery's own client builds each message. `app.py` hands it the producer of `producer.py`, which sends nothing:
`rows.py` makes rows of the message, and `transactions.py` writes them. `control.py` cancels them.
"""

from relay.celery.app import Celery
from relay.celery.transactions import bind

__all__ = ["Celery", "bind"]
