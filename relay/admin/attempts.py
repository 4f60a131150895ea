"""The failed attempts of a message, as `relay.add_attempt` stores them."""

import json
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, NamedTuple

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.database.decoding import text_of


class Attempt(NamedTuple):
    """A failed attempt of a message."""

    attempt: int
    """The attempt's number, which starts at 1 again after a requeue."""
    failed_at: datetime
    error: str
    traceback: str | None


def failed_attempts(database: Database, id: int, ctid: str | None, *, with_text: bool) -> list[Attempt]:
    """Return the stored attempts of a message, oldest first. Raises as `Database.query` does.

    Args:
        ctid: the ctid of a pending message; None for a dead one.
        with_text: include the exceptions' messages in the tracebacks. This needs the privilege to read payloads.
    """

    def read(column: str) -> list[Attempt]:
        rows = database.query(statement(f"admin/attempts/{column}"), {"id": id, "place": ctid})
        return _parse_attempts(text_of(rows[0][0], database.encoding) if rows else None)

    attempts = read("failed_attempts")
    texts = {attempt.failed_at: attempt.traceback for attempt in read("error_texts")} if with_text else {}
    return [attempt._replace(traceback=texts.get(attempt.failed_at, attempt.traceback)) for attempt in attempts]


def _parse_attempts(text: str | None) -> list[Attempt]:
    """Parse a column's JSON. An entry without a `failure` has the same failure as the next entry."""
    attempts: list[Attempt] = []
    failure: dict[str, Any] = {}
    # A value that was changed by hand must not hide the rest of its message.
    with suppress(AttributeError, LookupError, TypeError, ValueError, RecursionError):
        for entry in reversed(json.loads(text or "[]")):
            failure = entry.get("failure", failure)
            traceback = str(failure["traceback"]) if "traceback" in failure else None
            failed_at = datetime.fromisoformat(entry["at"]).astimezone(UTC)
            attempts.append(Attempt(int(entry["attempt"]), failed_at, str(failure.get("error", "")), traceback))
    return attempts[::-1]
