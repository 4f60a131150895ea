"""Stuck keys: when a message of an ordered sink is not delivered, it is parked with the later ones of its key.

A transaction that parks messages writes the key's row afterwards. One that unparks them locks that row first, and finds
the messages by a later statement. So nothing is parked without a row in `relay.stuck_keys`.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from itertools import takewhile
from typing import Any

import psycopg

from relay.basics.statements import statement
from relay.claims.ctid import Ctids
from relay.claims.settlement import Settlement, StuckKey, failure_params
from relay.config.settings import SinkSettings
from relay.database.connection import Database

UNPARK_MESSAGES = 1000
"""The most messages that one transaction unparks, for all keys together."""


def write_stuck_keys(conn: psycopg.Connection[Any], sink: str, settlement: Settlement, settings: SinkSettings) -> None:
    """In a settle's transaction, park the messages of `settlement.stuck_keys` and `settlement.waiting`, and write each
    key to `relay.stuck_keys`: with the time of its retry, or as blocked.
    """
    behind = [StuckKey(row, counted=False) for row in settlement.waiting]
    waits = [key for key in settlement.stuck_keys if not key.blocked] + behind
    if waits:
        messages = {
            "sink": sink,
            "shards": [one.row.shard for one in waits],
            **failure_params(waits),
            "counts": [int(one.counted) for one in waits],
            "keep_token": [None if one.reason is None else settlement.unknown for one in waits],
        }
        conn.execute(statement("claims/settle/wait_messages"), messages)
    first_of: dict[str | None, StuckKey] = {}
    for key in [*settlement.stuck_keys, *behind]:
        first_of.setdefault(key.row.key, key)
    stuck = list(first_of.values())
    keys = {
        "sink": sink,
        "keys": list(first_of),
        **failure_params(stuck),
        "blocked": [key.blocked for key in stuck],
        "attempts": [key.attempts for key in stuck],
        "destinations": [key.destination for key in stuck],
        "base": settings.backoff.base,
        "max": settings.backoff.max,
    }
    conn.execute(statement("claims/settle/stick_keys"), keys)


def unpark_keys(conn: psycopg.Connection[Any], sink: str, keys: list[str]) -> None:
    """Unpark the next messages of stuck keys, inside a settle's transaction; blocked keys stay."""
    locked = conn.execute(statement("claims/settle/lock_stuck_keys"), {"sink": sink, "keys": keys}).fetchall()
    unpark(conn, locked, max(1, UNPARK_MESSAGES // len(keys)))


def unpark_due_keys(database: Database, keys: int = UNPARK_MESSAGES, due_from: float = -math.inf) -> int:
    """Unpark one message each for up to `keys` stuck keys whose backoff has ended since `due_from`. Return the number
    of keys.
    """
    with database.transaction() as conn:
        locked = conn.execute(statement("claims/settle/lock_due_keys"), {"keys": keys, "due_from": due_from}).fetchall()
        unpark(conn, locked, 1)
    return len(locked)


def unpark(
    conn: psycopg.Connection[Any], locked: list[tuple[Any, ...]], messages: int, destination: str | None = None
) -> None:
    """Unpark the first `messages` parked messages of each locked key. A key with none left is no longer stuck; one
    whose first message another transaction has locked is tried again later.

    Args:
        locked: the sink, hash and digest of each key.
        destination: the destination that the messages are probes of.
    """
    if not locked:
        return
    waiting: dict[tuple[Any, ...], list[bytes | None]] = {key: [] for key in locked}
    found = conn.execute(
        statement("claims/settle/lock_waiting"), _columns(locked) | {"messages": messages}, binary=True
    )
    for nth, _, ctid in sorted(found):
        waiting[locked[nth - 1]].append(ctid)
    busy = [key for key, ctids in waiting.items() if ctids[:1] == [None]]
    if busy:
        conn.execute(statement("claims/settle/postpone_keys"), _columns(busy))
    free = {key: ctids for key, ctids in waiting.items() if ctids[:1] != [None]}
    ctids = Ctids(ctid for of_key in free.values() for ctid in takewhile(bool, of_key) if ctid)
    conn.execute(
        statement("claims/settle/unpark_waiting"), _columns(free) | {"ctids": ctids, "destination": destination}
    )


def park_on_hold(conn: psycopg.Connection[Any], ctids: Ctids, hold: int) -> None:
    """Park locked messages for an operator's hold; in an ordered sink their keys become stuck."""
    conn.execute(statement("admin/holds/park"), {"ctids": ctids, "hold": hold})


def _columns(keys: Collection[tuple[Any, ...]]) -> dict[str, Any]:
    return {name: [key[at] for key in keys] for at, name in enumerate(("sinks", "hashes", "digests"))}
