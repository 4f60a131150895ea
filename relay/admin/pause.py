"""Pauses and resumes a sink. Every relay notices at its next claim."""

from relay.admin import audit
from relay.basics.statements import statement
from relay.database.connection import Database


def pause(database: Database, sink: str, reason: str) -> bool:
    """Pause `sink`, so that relays claim none of its messages. Return False if there is no such sink.

    Messages that are already claimed are still sent. If the sink is paused already, only the reason changes.
    """
    with database.transaction() as conn:
        row = conn.execute(statement("admin/pause/pause"), {"sink": sink, "reason": reason}).fetchone()
        audit.record(conn, int(row is not None and row[0] != reason))
    return row is not None


def resume(database: Database, sink: str) -> tuple[str | None, float | None] | None:
    """Resume deliveries to `sink`. If it was not paused, nothing goes to the audit log.

    Returns:
        The reason and the seconds of the pause, both None if it was not paused. None if there is no such sink.
    """
    with database.transaction() as conn:
        row = conn.execute(statement("admin/pause/resume"), {"sink": sink}).fetchone()
        audit.record(conn, int(row is not None and row[0] is not None))
    return row
