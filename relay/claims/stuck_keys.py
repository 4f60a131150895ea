"""Stuck keys: when a message of an ordered sink is not delivered, it is parked with the later ones of its key.

Every parked key needs a row in `relay.stuck_keys`, or nothing would unpark its messages. Two rules ensure that. A
transaction that parks messages writes the key's row afterwards. A transaction that unparks messages locks the key's row
first, and looks for the messages in a later statement.
"""

import math
from collections.abc import Collection
from typing import Any

import psycopg

from relay.basics.statements import statement
from relay.claims.ctid import Ctids
from relay.claims.settlement import Settlement, StuckKey, failure_params
from relay.config.settings import SinkSettings
from relay.database.connection import Database

UNPARK_MESSAGES = 1000
"""The maximum number of messages that one transaction unparks, for all keys together."""


def write_stuck_keys(conn: psycopg.Connection[Any], sink: str, settlement: Settlement, settings: SinkSettings) -> None:
    """In a settle's transaction, park the messages of `settlement.stuck_keys` and `settlement.waiting`, and write each
    key to `relay.stuck_keys`: with the time of its retry, or as blocked.
    """
    followers = [StuckKey(row, counted=False) for row in settlement.waiting]
    entries = [key for key in settlement.stuck_keys if not key.blocked] + followers
    if entries:
        keep_token_flags = [None if entry.reason is None else settlement.unknown for entry in entries]
        message_params = {
            "sink": sink,
            "shards": [entry.row.shard for entry in entries],
            **failure_params(entries),
            "counts": [int(entry.counted) for entry in entries],
            "keep_token": keep_token_flags,
        }
        conn.execute(statement("claims/settle/wait_messages"), message_params)
    first_by_key: dict[str | None, StuckKey] = {}
    for key in [*settlement.stuck_keys, *followers]:
        first_by_key.setdefault(key.row.key, key)
    stuck_keys = list(first_by_key.values())
    key_params = {
        "sink": sink,
        "keys": list(first_by_key),
        **failure_params(stuck_keys),
        "blocked": [key.blocked for key in stuck_keys],
        "attempts": [key.attempts for key in stuck_keys],
        "destinations": [key.destination for key in stuck_keys],
        "base": settings.backoff.base,
        "max": settings.backoff.max,
    }
    conn.execute(statement("claims/settle/stick_keys"), key_params)


def unpark_keys(conn: psycopg.Connection[Any], sink: str, keys: list[str]) -> None:
    """Unpark the next messages of stuck keys, inside a settle's transaction. Blocked keys are skipped."""
    locked_keys = conn.execute(statement("claims/settle/lock_stuck_keys"), {"sink": sink, "keys": keys}).fetchall()
    unpark(conn, locked_keys, max(1, UNPARK_MESSAGES // len(keys)))


def unpark_due_keys(database: Database, keys: int = UNPARK_MESSAGES, due_from: float = -math.inf) -> int:
    """Unpark one message each for up to `keys` stuck keys whose backoff has ended since `due_from`. Return the number
    of keys.
    """
    with database.transaction() as conn:
        locked_keys = conn.execute(
            statement("claims/settle/lock_due_keys"), {"keys": keys, "due_from": due_from}
        ).fetchall()
        unpark(conn, locked_keys, 1)
    return len(locked_keys)


def unpark(
    conn: psycopg.Connection[Any], locked_keys: list[tuple[Any, ...]], messages: int, destination: str | None = None
) -> None:
    """Unpark the first `messages` parked messages of each locked key. A key without parked messages is no longer stuck.
    If another transaction has locked a key's first message, that key is retried later.

    Args:
        locked_keys: the sink, hash and digest of each key.
        destination: the destination that the unparked messages will probe.
    """
    if not locked_keys:
        return
    ctids_by_key: dict[tuple[Any, ...], list[bytes | None]] = {key: [] for key in locked_keys}
    rows = conn.execute(
        statement("claims/settle/lock_waiting"), _columns(locked_keys) | {"messages": messages}, binary=True
    )
    for ordinal, _, ctid in sorted(rows):
        ctids_by_key[locked_keys[ordinal - 1]].append(ctid)
    busy_keys = [key for key, ctids in ctids_by_key.items() if ctids[:1] == [None]]
    if busy_keys:
        conn.execute(statement("claims/settle/postpone_keys"), _columns(busy_keys))
    free_keys = {key: ctids for key, ctids in ctids_by_key.items() if ctids[:1] != [None]}
    locked_ctids = []
    for key_ctids in free_keys.values():
        for ctid in key_ctids:
            if not ctid:  # Another transaction has locked this message.
                break
            locked_ctids.append(ctid)
    ctids = Ctids(locked_ctids)
    conn.execute(
        statement("claims/settle/unpark_waiting"), _columns(free_keys) | {"ctids": ctids, "destination": destination}
    )


def park_on_hold(conn: psycopg.Connection[Any], ctids: Ctids, hold: int) -> None:
    """Park locked messages for an operator's hold; in an ordered sink their keys become stuck."""
    conn.execute(statement("admin/holds/park"), {"ctids": ctids, "hold": hold})


def _columns(keys: Collection[tuple[Any, ...]]) -> dict[str, Any]:
    return {name: [key[index] for key in keys] for index, name in enumerate(("sinks", "hashes", "digests"))}
