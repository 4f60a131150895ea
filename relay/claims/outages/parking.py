"""Parks the messages of an unavailable destination, and unparks them as probes or when the destination works again.

A parked message has `run_at = infinity`, so claims do not see it. A probe unparks only a few messages. The others are
written just twice, to park and to unpark them, however long the outage lasts. The pools that `destinations.py` names
are handled like destinations.

Each destination with parked messages needs a row in `relay.destinations`, or nothing would unpark them. Two rules
ensure that. A transaction that parks messages writes the destination's row afterwards. A transaction that unparks
messages locks the destination's row first, and looks for the messages in a later statement.
"""

from __future__ import annotations

import json
import random
from collections.abc import Mapping
from typing import Any, NamedTuple
from uuid import UUID

import psycopg

from relay.basics.statements import statement
from relay.claims.ctid import Ctids, lock_rows
from relay.claims.outages.circuit import PROBE_MESSAGES
from relay.claims.outages.destinations import OTHERS, POOLS, DestinationResult
from relay.claims.outages.searches import SAMPLED
from relay.claims.stuck_keys import unpark
from relay.database.connection import Database

FIRST_PROBE_PAUSE_S = 1.0
LONGEST_PROBE_PAUSE_S = 10.0
"""The longest pause between probes of a destination, in seconds."""
FEWEST_UNPARKED = 10
"""The smallest batch that is unparked for a destination that works again."""
MOST_UNPARKED = 1000
"""The most messages that one settle unparks for a destination that works again."""
OTHERS_PROBED = 500
"""The number of random messages in a probe of the pool `OTHERS`. It is large because each message in that pool may have
a different destination, so one message says little about the rest.
"""
HIGHEST_ID = 2**63 - 1


class _Counts(NamedTuple):
    """How many of the oldest, of the newest and of random parked messages to unpark.

    A stuck key that waits for the destination counts as one message, and only its first message is unparked.
    """

    oldest: int = 0
    newest: int = 0
    random: int = 0
    below: int = HIGHEST_ID
    """The id below which the newest messages are looked for."""


class Unavailable(NamedTuple):
    """An unavailable destination, with its backlog."""

    sink: str
    name: str
    reason: str
    seconds: float
    """Seconds since the destination became unavailable."""
    waiting: int
    """The number of messages that wait for it, up to the limit of the count."""


def write_destinations(
    conn: psycopg.Connection[Any], sink: str, found: Mapping[str, DestinationResult], unknown: UUID | None = None
) -> None:
    """In a settle's transaction, park messages for failed destinations, and unpark those of recovered ones. `unknown`
    is the claim's token if the messages may have been delivered anyway.
    """
    # Sorted, so that all settles lock destinations in the same order and cannot deadlock.
    for name, result in sorted(found.items()):
        at = {"sink": sink, "destination": name}
        if result.rows:
            parked = {"destination": name, "reason": result.reason, "ctids": lock_rows(conn, sink, result.rows)}
            conn.execute(statement("claims/destinations/park"), parked | {"keep_token": unknown})
        failures, is_probed = _lock(conn, at) if result.probes else (0, False)
        if result.reason:
            _mark_unavailable(conn, at, result, probe=is_probed)
        if result.is_surplus:
            continue
        if result.works or (result.delivered and name in POOLS) or (result.untried and not result.refused):
            _unpark_more(conn, at, result)
        elif failures and is_probed and not result.delivered and result.probes > 1:
            # A probe of several messages has failed, but the destination may still work: a sink may stop at the first
            # refusal, and one message can fail a whole batch. So a single message is unparked as a further probe. It is
            # the newest or a random one, in turn.
            result.lowest_unparked = min(
                _unpark(conn, at, _Counts(newest=1) if failures % 2 else _Counts(random=1)), default=None
            )


def unpark_due_destinations(database: Database, destinations: int) -> int:
    """Unpark messages for up to `destinations` destinations whose backoff is over: a probe, or `FEWEST_UNPARKED` if the
    destination works again. Return the number of messages.
    """
    unparked = 0
    with database.transaction() as conn:
        due = conn.execute(statement("claims/destinations/lock_due"), {"destinations": destinations}).fetchall()
        for sink, name, failures in due:
            at = {"sink": sink, "destination": name}
            count = len(_unpark(conn, at, _probe(name, failures) if failures else _Counts(FEWEST_UNPARKED)))
            conn.execute(statement("claims/destinations/reschedule"), {**at, "works": False, "unparked": count})
            unparked += count
    return unparked


def unpark_surplus(database: Database, sink: str, name: str, messages: int) -> list[int]:
    """Unpark up to `messages` of the oldest messages that were parked because their destination is slow, and return
    their ids. Nothing is unparked if the destination is unavailable.
    """
    at = {"sink": sink, "destination": name}
    with database.transaction() as conn:
        if _lock(conn, at)[0] != 0:
            return []
        ids = _unpark(conn, at, _Counts(messages))
        conn.execute(statement("claims/destinations/reschedule"), {**at, "works": True, "unparked": len(ids)})
    return ids


def count_waiting(
    database: Database, destinations: int = 100, messages: int | None = 100_000, ready: Mapping[str, int] | None = None
) -> list[Unavailable]:
    """Return up to `destinations` unavailable destinations. The count of each backlog stops at `messages`, if given.

    Args:
        ready: the numbers of ready messages by sink that the caller has counted already.
    """
    limits = {"destinations": destinations, "most": messages, "ready": json.dumps(ready or {})}
    return [Unavailable(*row) for row in database.query(statement("claims/destinations/counts"), limits)]


def _probe(name: str, failures: int) -> _Counts:
    """Return which messages to unpark as the next probe of a destination.

    Each probe has the oldest and the newest message. Every second probe, and every probe of `OTHERS`, adds random ones.
    Otherwise a few messages that are always refused could make a working destination look unavailable.
    """
    return _Counts(1, 1, OTHERS_PROBED if name == OTHERS else 0 if failures % 2 else PROBE_MESSAGES - 2)


def _lock(conn: psycopg.Connection[Any], at: Mapping[str, Any]) -> tuple[int | None, bool]:
    """Lock a destination's row, and return two values. The first is its `failures`, or None if it has no row. The
    second is True if messages were unparked for it and their outcome is still awaited.
    """
    return conn.execute(statement("claims/destinations/lock"), {**at, "max": LONGEST_PROBE_PAUSE_S}).fetchone() or (
        None,
        False,
    )


def _mark_unavailable(
    conn: psycopg.Connection[Any], at: Mapping[str, Any], result: DestinationResult, *, probe: bool
) -> None:
    facts = {
        "reason": result.reason,
        "refused": result.refused,
        "delivered": result.delivered > 0,
        "probe": probe,
        "failures": int(not result.is_surplus),
        "parked": result.parked,
    }
    conn.execute(
        statement("claims/destinations/mark_unavailable"),
        {**at, **facts, "base": FIRST_PROBE_PAUSE_S, "max": LONGEST_PROBE_PAUSE_S},
    )


def _unpark_more(conn: psycopg.Connection[Any], at: Mapping[str, Any], result: DestinationResult) -> None:
    """Unpark the next messages of the destination `at`, after a claim whose outcomes for it are `result`.

    The usual number is twice `result.delivered + result.untried`. So the batches of a recovered destination double, up
    to `MOST_UNPARKED`.
    """
    failures, _ = _lock(conn, at)
    if failures is None:
        return
    name, works = at["destination"], result.works or result.delivered > 0
    twice = min(2 * (result.delivered + result.untried), MOST_UNPARKED)
    if result.sorting:
        # The destination accepts some messages and refuses others. After a claim without a delivery, only one message
        # is unparked, because the refusal of a larger batch would not show which message caused it.
        ids = _unpark(conn, at, _Counts(newest=min(max(1, 2 * result.delivered), MOST_UNPARKED)))
    elif failures and not works:
        ids = _unpark(conn, at, _probe(name, failures))
    elif name in POOLS:
        # Some messages of a pool may never be accepted, and must not be chosen again and again. So this takes the
        # newest messages below the lowest id that was just delivered. If there are none, it starts again at the newest
        # message of the pool.
        choice = _Counts(newest=twice if result.refused else max(twice, FEWEST_UNPARKED))
        ids = _unpark(conn, at, choice._replace(below=result.lowest_delivered or HIGHEST_ID)) or _unpark(
            conn, at, choice
        )
    else:
        ids = _unpark(conn, at, _Counts(max(twice, FEWEST_UNPARKED)))
    result.lowest_unparked = min(ids, default=None)
    conn.execute(statement("claims/destinations/reschedule"), {**at, "works": works, "unparked": len(ids)})


def _unpark(conn: psycopg.Connection[Any], at: Mapping[str, Any], choice: _Counts) -> list[int]:
    """Unpark the messages that `choice` selects for the locked destination `at`, and return their ids.

    The candidates are messages that are parked on their own, and the first messages of the stuck keys that wait for the
    destination.
    """
    wanted = {**at, **choice._asdict(), "sampled": SAMPLED, "from": random.getrandbits(64) - 2**63}
    singles = dict(conn.execute(statement("claims/destinations/lock_parked"), wanted, binary=True).fetchall())
    keys = {row[0]: row[1:] for row in conn.execute(statement("claims/destinations/lock_keys"), wanted)}
    ids = sorted({*singles, *keys})
    between = ids[choice.oldest : max(0, len(ids) - choice.newest)]
    ids = list({*ids} - {*between}) + random.sample(between, min(choice.random, len(between)))
    if ctids := Ctids(singles[one] for one in ids if one in singles):
        conn.execute(statement("claims/destinations/unpark"), {"ctids": ctids})
    unpark(conn, [keys[one] for one in ids if one in keys], 1, at["destination"])
    return ids
