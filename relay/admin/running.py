"""Lists and cancels the jobs that relays report as running.

A cancelled job's message is deleted at once, so that no relay can start it again. A message with a `dedupe_key` expires
instead, so that the key stays in use until the job has ended. The claim also lasts until then, which keeps the later
messages of the ordering key waiting.
"""

from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from relay.admin import audit, messages
from relay.basics.statements import statement
from relay.claims.ctid import Ctids
from relay.database.connection import Database
from relay.database.decoding import text_of, time_of

FILTERS = ("ids", "message_ids", "sink", "kind", "key")
"""The fields of `messages.Filters` that apply to running jobs."""


class RunningJob(NamedTuple):
    """One run of a handler."""

    id: int | None
    """The id of its message in the outbox. None if the message was read from a broker."""
    sink: str
    kind: str
    key: str | None
    message_id: UUID
    attempt: int
    started_at: datetime
    running_seconds: float
    cancelled: bool
    """True if an operator has cancelled the job, and it is still running."""
    relay: str
    number: int
    """With `relay`, this identifies the run."""


def listed(database: Database, filters: messages.Filters) -> list[RunningJob]:
    """Return the running jobs that match the `FILTERS` of `filters`, the oldest first."""
    rows = database.query(statement("delivery/running/list"), {name: getattr(filters, name) for name in FILTERS})
    texts: list[list[Any]] = [
        [text_of(value, database.encoding) if isinstance(value, bytes) else value for value in row] for row in rows
    ]
    return [RunningJob._make([*row[:6], time_of(row[6]), *row[7:]]) for row in texts]


def cancel(database: Database, relay: str, number: int) -> bool:
    """Withdraw a job's message, and ask its relay to stop the job. Return False if it has ended already."""
    job = {"relay": relay, "number": number}
    with database.transaction() as conn:
        ctids = Ctids(ctid for (ctid,) in conn.execute(statement("delivery/running/lock_message"), job, binary=True))
        if not conn.execute(statement("delivery/running/cancel"), job | {"has_message": bool(ctids)}).rowcount:
            return False
        conn.execute(statement("admin/messages/withdraw"), {"ctids": ctids})
        conn.execute(statement("delivery/running/withdraw_message"), {"ctids": ctids})
        audit.record(conn, 1)
    return True
