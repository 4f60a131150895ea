"""Reads the data of a message that was claimed without it. That happens if the message is large, or if it may have
caused crashes or a failed claim.

The claim exists during the read. So if the read crashes this process, the crash counts as an attempt, and a message
that can never be read runs out of attempts.
"""

from typing import Any, Final, LiteralString

from relay.basics.statements import statement
from relay.claims.claim import Claim, too_large
from relay.database.connection import Database
from relay.errors import DatabaseTooSlow, DatabaseUnavailable, RelayError

MAX_KEY_BYTES: Final = 16 * 2**20
"""The longest key that is read, in bytes."""
MESSAGE_ERRORS: Final = ("22", "54", "XX")
"""SQLSTATE classes that the message itself causes: invalid data, an exceeded limit, and corrupted data."""


def read(database: Database, claim: Claim, max_bytes: int) -> None:
    """Read the data of the claim's only message from the database into the claim.

    A message that is too large or unreadable goes into `Claim.unsent`, and so dies. If its row was deleted, the claim
    is emptied.

    Args:
        max_bytes: the size limit in bytes. A larger message dies unread.

    Raises:
        DatabaseTooSlow: the read took too long or too much memory, which may be the message's fault.
        RelayError: any other error that the message did not cause, such as an outage or a missing privilege.
    """
    row = claim.rows[0]
    params = {"sink": claim.sink, "shard": row.shard or 0, "id": row.id}
    try:
        _read_kind_and_key(database, claim, params)
        if row.id in claim.unsent:
            return
        (size,) = _fetch_row(database, statement("claims/claims/read_size"), params)
        if size > max_bytes:
            claim.unsent[row.id] = too_large(size, max_bytes)
            return
        payload, body, headers, key = _fetch_row(database, statement("claims/claims/read_message"), params)
    except DatabaseUnavailable:
        raise
    except _RowDeleted:
        claim.drop_messages()
    except RelayError as error:
        sqlstate = getattr(error.__cause__, "sqlstate", None)
        if sqlstate is None:
            # The error is not the server's: the client has no memory for the message now.
            raise DatabaseTooSlow(str(error)) from error
        if not sqlstate.startswith(MESSAGE_ERRORS):
            raise
        claim.unsent[row.id] = f"it cannot be read from the database: {error}"
    else:
        claim.fill_in_row(payload=payload, body=body, headers=headers, key=key)


def _read_kind_and_key(database: Database, claim: Claim, params: dict[str, Any]) -> None:
    """Read the message's kind and key into the claim, or put it into `Claim.unsent` if the key is too long.

    The settle needs the key even if the message dies, because later messages of that key may have to wait.
    """
    try:
        kind, size, key = _fetch_row(
            database, statement("claims/claims/read_head"), {**params, "longest": MAX_KEY_BYTES}
        )
    except DatabaseTooSlow as error:
        # This read is small, so a time-out is not the message's fault.
        raise DatabaseUnavailable(str(error)) from error
    claim.fill_in_row(kind=kind, key=key)
    if size > MAX_KEY_BYTES:
        # Order is kept: every message with this key dies here in the same way.
        claim.unsent[claim.rows[0].id] = f"its key is too long: {size} bytes, and at most {MAX_KEY_BYTES} are read"


class _RowDeleted(Exception):
    """The message's row was deleted."""


def _fetch_row(database: Database, sql: LiteralString, params: dict[str, Any]) -> tuple[Any, ...]:
    rows = database.query(sql, params)
    if not rows:
        raise _RowDeleted
    return rows[0]
