"""The probe that decides whether a connection receives the notifications of other sessions."""

from __future__ import annotations

from relay.database.connection import Database
from relay.statements import statement


def keeps_backend(listener: Database, other: Database) -> bool:
    """Return False if a pooler lends the backend of `listener` to other clients between transactions.

    A LISTEN would stay in such a backend. So this probe comes first, and leaves nothing behind. A pooler in transaction
    mode gives `listener` another backend next time, or gives `other` the one that `listener` has just used.
    """
    ask = statement("database/backend_pid")
    first = listener.query(ask)
    if listener.query(ask) != first:
        return False
    with other.transaction() as conn:
        return conn.execute(ask).fetchall() != first and listener.query(ask) == first
