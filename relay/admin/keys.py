"""Lists and releases stuck keys: ordering keys whose messages wait for an earlier one."""

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple

from relay.admin import audit
from relay.basics.statements import statement
from relay.database.connection import Database
from relay.database.decoding import text_of, time_of

PAGE_KEYS = 500
NEXT_TRY: Final = {"operator": "when released", "hold": "after its hold", "destination": "after the outage"}
"""The text to show instead of a retry time when a key waits for an event, by `WaitingKey.waits_for`."""


class WaitingKey(NamedTuple):
    """A stuck or blocked key: its messages wait for a retry, a destination, a hold or an operator."""

    sink: str
    key: str
    upto: int
    """The key's messages with an id above this one wait."""
    retry_at: datetime | None
    """The latest time of the next attempt. None means that the key is blocked until an operator releases it."""
    reason: str | None
    since: datetime
    waiting: int
    """The number of the key's parked messages."""
    waits_for: str
    """One of "retry", "destination", "hold" and "operator"."""


class HeldKey(NamedTuple):
    """A stuck key whose next message the hold with the id `hold` matches. Releasing the key sends nothing."""

    sink: str
    key: str
    hold: int


def stuck_keys(database: Database, *, sink: str | None, everything: bool) -> Iterator[WaitingKey]:
    """Yield the blocked keys of `sink`, or of all sinks if it is None.

    Args:
        everything: also yield the keys that only wait for their next attempt.
    """
    cursor: dict[str, Any] = {"after_sink": "", "after_hash": -(2**63), "after_digest": b""}
    while True:
        params = {**cursor, "sink": sink, "everything": everything, "keys": PAGE_KEYS}
        page = database.query(statement("admin/keys/list"), params)
        for name, key, _, _, upto, retry_at, reason, since, waiting, waits_for in page:
            retry = None if retry_at is None else time_of(retry_at)
            text = text_of(key, database.encoding) or ""
            yield WaitingKey(name, text, upto, retry, reason, time_of(since), waiting, waits_for)
        if len(page) < PAGE_KEYS:
            return
        cursor = dict(zip(cursor, (page[-1][0], *page[-1][2:4]), strict=True))


def release(
    database: Database, *, sink: str | None, keys: Sequence[str] | None, digests: list[bytes] | None = None
) -> list[str]:
    """Make stuck keys due now, so that relays continue with their waiting messages. Return the released keys.

    A dead message that blocked a key stays dead, and so is skipped. A key that waits only for a hold is not released.

    Args:
        sink: only keys of this sink. None means every sink.
        keys: the keys to release. None means all keys that wait for an operator.
        digests: only keys whose hash in `relay.stuck_keys.key_digest` is one of these.
    """
    params = {"sink": sink, "keys": None if keys is None else list(keys), "digests": digests}
    return [row[0] for row in audit.change(database, statement("admin/keys/release"), params)]


def on_hold(
    database: Database, *, sink: str | None, keys: Sequence[str] | None, digests: list[bytes] | None = None
) -> list[HeldKey]:
    """Return those of the keys that a hold keeps waiting. Call it before `release`, with the same arguments."""
    params = {"sink": sink, "keys": None if keys is None else list(keys), "digests": digests}
    rows = database.query(statement("admin/keys/on_hold"), params)
    return [HeldKey(name, text_of(key, database.encoding) or "", hold) for name, key, hold in rows]
