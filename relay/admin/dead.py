"""Queries and changes of dead messages.

There may be millions, so they are read in pages by id, and each page is changed in its own transaction. An interrupted
command continues when it is run again.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from datetime import datetime, timedelta
from typing import Any, LiteralString, NamedTuple
from uuid import UUID

from psycopg import Connection

from relay.admin import audit
from relay.admin.attempts import Attempt, failed_attempts
from relay.basics.statements import statement
from relay.database.connection import Database
from relay.database.decoding import Unreadable, headers_of, text_of, time_of
from relay.database.locks import in_pieces
from relay.errors import DatabaseUnavailable, RelayError

BATCH_MESSAGES = 1000
ISOLATE_TIMEOUT_S = 5.0
"""Seconds that a requeue may spend finding the messages whose dedupe_key an open transaction is writing.

Those stay dead, and the rest of the batch is requeued.
"""


@dataclass(frozen=True, slots=True)
class Filters:
    """Filters for dead messages. None means no filter."""

    ids: list[int] | None = None
    sink: str | None = None
    kind: str | None = None
    """Pattern: `*` stands for any run of characters, `?` for one."""
    error: str | None = None
    """A substring of the error."""
    since: str | None = None
    """The earliest `died_at`, as timestamp text."""
    until: str | None = None
    """Only messages that died before this time, given as timestamp text."""
    expired: bool | None = None
    """True selects only messages that died because `expires_at` had passed; False only the others."""
    message_ids: list[UUID] | None = None
    """Combined with `ids` by OR: a message matches if it is in either list."""

    def for_requeue(self) -> Filters:
        """Return these filters without expired messages, unless they ask for them, or name messages by id."""
        is_explicit = (self.expired, self.ids, self.message_ids) != (None, None, None)
        return self if is_explicit else replace(self, expired=False)


class DeadMessage(NamedTuple):
    """A dead message without its headers and payload."""

    id: int
    sink: str
    kind: str
    key: str | None
    message_id: UUID
    attempts: int
    error: str
    created_at: datetime
    died_at: datetime


class DeadDetails(NamedTuple):
    """The fields of a dead message that only `relay dead show` prints."""

    max_attempts: int | None
    dedupe_key: str | None
    deaths: int
    """The number of relay crashes while the message was claimed."""
    prior_tokens: list[UUID]
    past_errors: list[str]
    """The errors of earlier attempts, including those before a requeue, oldest first."""
    headers: Mapping[str, Any] | str | None
    """The headers, or a string with the reason why they cannot be read."""
    payload: str | None = None
    body: bytes | None = None
    priority: str = "normal"
    failed_attempts: Sequence[Attempt] = ()
    """The tracebacks include the exceptions' messages only if the payload is read too."""


class RequeuedMessage(NamedTuple):
    """The metadata that `requeue_outcome.py` needs to determine a requeued message's outcome."""

    id: int
    sink: str
    message_id: UUID
    died_at: datetime
    has_dedupe_key: bool
    is_same_id: bool
    """False if the requeue assigned a new message_id."""


class Requeued(NamedTuple):
    """The result of requeuing one batch."""

    found: int
    """The number of the ids passed to `requeue` that were still dead messages, whether requeued or not."""
    ids: list[int]
    """The requeued ids."""
    duplicates: int
    """The number that stay dead because a pending or uncommitted message has their dedupe_key."""
    locked: int
    """The number that stay dead because another transaction, such as a discard, has locked them."""
    messages: list[RequeuedMessage]


class Discarded(NamedTuple):
    """The result of discarding one batch."""

    ids: list[int]
    """The ids that were deleted."""
    blocked: list[tuple[str, str]]
    """The `(sink, key)` of each key that a deleted message blocked. They stay blocked until they are released."""


def resolve_time(database: Database, time: timedelta | datetime | None) -> str | None:
    """Return `time` as timestamp text, or None for None. A `timedelta` means that long ago, by the database's clock."""
    if isinstance(time, timedelta):
        return str(database.query(statement("admin/dead/ago"), {"duration": time})[0][0])
    return time.isoformat() if time else None


def count(database: Database, filters: Filters) -> int:
    """Return the number of dead messages that match."""
    return int(database.query(statement("admin/dead/count"), asdict(filters))[0][0])


def named(database: Database, filters: Filters) -> list[DeadMessage]:
    """Return the dead messages that `filters` names by id or message_id, unless its other filters exclude them."""
    if not (filters.ids or filters.message_ids):
        return []
    return [message for page in pages(database, filters) for message in page]


def pages(database: Database, filters: Filters, *, after: int = 0) -> Iterator[list[DeadMessage]]:
    """Yield the matching dead messages with an id above `after`, in id order, one page at a time."""
    while True:
        parameters = {**asdict(filters), "after": after, "messages": BATCH_MESSAGES}
        rows = database.query(statement("admin/dead/page"), parameters)
        page = [_message(row, database.encoding) for row in rows]
        if not page:
            return
        yield page
        after = page[-1].id


def find(database: Database, id: int, *, payload: bool) -> tuple[DeadMessage, DeadDetails] | None:
    """Return the dead message with this id, or None. Its payload is read only if `payload` is true."""
    params = {"id": id}
    rows = database.query(statement("admin/dead/message"), params)
    if not rows:
        return None
    field_count = len(DeadMessage._fields)
    encoding = database.encoding
    max_attempts, dedupe_key, deaths, tokens, past_errors, priority = rows[0][field_count:]
    headers = headers_at(database, statement("admin/dead/headers"), params)
    details = DeadDetails(
        max_attempts, text_of(dedupe_key, encoding), deaths, tokens, past_errors, headers, priority=priority
    )
    details = details._replace(failed_attempts=failed_attempts(database, id, None, with_text=payload))
    if payload:
        text, body = database.query(statement("admin/dead/payload"), params)[0]
        details = details._replace(payload=text_of(text, encoding), body=body)
    return _message(rows[0][:field_count], encoding), details


def headers_at(database: Database, sql: LiteralString, params: dict[str, Any]) -> Mapping[str, Any] | str | None:
    """Run `sql` with the parameters `params`, and parse the message headers that it returns as JSON bytes.

    Returns None if there is no row or it has no headers, and a string with the reason if they cannot be read.
    """
    try:
        text = next((text for (text,) in database.query(sql, params)), None)
        return None if text is None else headers_of(text.decode(database.encoding, errors="replace").encode())
    except DatabaseUnavailable:
        raise
    except (RelayError, Unreadable) as error:
        return f"cannot be read: {error}"


def requeue(database: Database, ids: list[int], *, again: bool = False, keep_expiry: bool = False) -> Requeued:
    """Move dead messages back to the outbox, due now, with the same id, sink and key, and with attempts reset to 0.

    A key that one of them blocked is released. A message stays dead if a waiting message of its kind has its
    dedupe_key, or an open transaction is writing that key.

    Args:
        again: give each a new message_id and forget its earlier claims, so that no broker skips it as a duplicate.
        keep_expiry: let a message expire if its `expires_at` has passed, instead of removing that time.
    """
    options = {"again": again, "keep_expiry": keep_expiry}

    def write(conn: Connection[Any], part: list[int]) -> list[RequeuedMessage]:
        rows = conn.execute(statement("admin/dead/requeue"), {"ids": part, **options}, binary=True).fetchall()
        audit.record(conn, len(rows))
        return [
            RequeuedMessage(id, sink, uuid, time_of(died_at), has_dedupe_key, not again)
            for id, sink, uuid, died_at, has_dedupe_key in rows
        ]

    messages = [message for piece in in_pieces(database, write, ids, seconds=ISOLATE_TIMEOUT_S) for message in piece]
    remaining_ids = list(set(ids) - {message.id for message in messages})
    dead_count = duplicates = 0
    if remaining_ids:
        dead_count, duplicates = database.query(statement("admin/dead/not_requeued"), {"ids": remaining_ids})[0]
    return Requeued(
        len(messages) + dead_count, [message.id for message in messages], duplicates, dead_count - duplicates, messages
    )


def count_duplicates(database: Database, filters: Filters) -> int:
    """Return how many matching messages a requeue would leave dead now, because a pending message or an earlier one of
    them has their dedupe_key."""
    duplicates = 0
    seen_keys = set[tuple[str, bytes, bytes | None]]()
    for page in pages(database, filters):
        ids = [message.id for message in page]
        for sink, key, kind, is_taken, is_in_doubt in database.query(statement("admin/dead/dedupe_keys"), {"ids": ids}):
            if is_taken or (sink, key, kind) in seen_keys:
                duplicates += 1
            seen_keys.add((sink, key, None))
            if not is_in_doubt:
                seen_keys.add((sink, key, kind))
    return duplicates


def discard(database: Database, ids: list[int]) -> Discarded:
    """Delete the dead messages with these ids permanently."""
    with database.transaction() as conn:
        rows = conn.execute(statement("admin/dead/discard"), {"ids": ids}, binary=True).fetchall()
        audit.record(conn, len(rows[0][0] or ()))
    encoding = database.encoding
    blocked = [(sink, text_of(key, encoding) or "") for _, sink, key in rows if sink is not None]
    return Discarded(rows[0][0] or [], blocked)


def still_pending(database: Database, ids: list[int], sinks: list[str]) -> list[int]:
    """Return those of `ids` that are still in the outbox.

    Args:
        sinks: the sinks of these messages, which let the query use an index.
    """
    return [row[0] for row in database.query(statement("admin/dead/still_pending"), {"ids": ids, "sinks": sinks})]


def unserved(database: Database, sinks: list[str]) -> list[tuple[str, str]]:
    """Return `(sink, text)` for each of `sinks` that no relay delivers now. The text gives the cause and remedy."""
    return [(sink, reason) for sink, reason in database.query(statement("admin/dead/unserved"), {"sinks": sinks})]


def _message(row: tuple[Any, ...], encoding: str) -> DeadMessage:
    id, sink, kind, key, message_id, attempts, error, created_at, died_at = row
    kind = text_of(kind, encoding) or ""
    key = text_of(key, encoding)
    return DeadMessage(id, sink, kind, key, message_id, attempts, error, time_of(created_at), time_of(died_at))
