"""Parks the messages of an unavailable destination, and unparks them as probes or when the destination works again.

A parked message has `run_at = infinity`, so claims do not see it. A probe unparks only a few messages. The others are
written just twice, to park and to unpark them, however long the outage lasts. The pools that `destinations.py` names
are handled like destinations.

Each destination with parked messages needs a row in `relay.destinations`, or nothing would unpark them. Two rules
ensure that. A transaction that parks messages writes the destination's row afterwards. A transaction that unparks
messages locks the destination's row first, and looks for the messages in a later statement.
"""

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
from relay.claims.outages.searches import SAMPLE_WINDOW
from relay.claims.stuck_keys import unpark
from relay.database.connection import Database

FIRST_PROBE_PAUSE_S = 1.0
MAX_PROBE_PAUSE_S = 10.0
"""The longest pause between probes of a destination, in seconds."""
MIN_UNPARK_MESSAGES = 10
"""The smallest batch that is unparked for a destination that works again."""
MAX_UNPARK_MESSAGES = 1000
"""The most messages that one settle unparks for a destination that works again."""
OTHERS_PROBE_MESSAGES = 500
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
    """The number of messages that wait for the destination, capped at the limit given to `count_waiting`."""


def write_destinations(
    conn: psycopg.Connection[Any],
    sink: str,
    results: Mapping[str, DestinationResult],
    in_doubt_token: UUID | None = None,
) -> None:
    """In a settle's transaction, park messages for failed destinations, and unpark those of recovered ones.
    `in_doubt_token` is the claim's token if the messages may have been delivered anyway.
    """
    # Sorted, so that all settles lock destinations in the same order and cannot deadlock.
    for name, result in sorted(results.items()):
        destination = {"sink": sink, "destination": name}
        if result.rows:
            params = {"destination": name, "reason": result.reason, "ctids": lock_rows(conn, sink, result.rows)}
            conn.execute(statement("claims/destinations/park"), params | {"keep_token": in_doubt_token})
        failures, is_probed = _lock_destination(conn, destination) if result.probes else (0, False)
        if result.reason:
            _mark_unavailable(conn, destination, result, probe=is_probed)
        if result.is_overflow:
            continue
        has_pool_delivery = result.delivered > 0 and name in POOLS
        is_inconclusive = result.untried > 0 and not result.refused
        has_probe_failed = is_probed and not result.delivered
        if result.works or has_pool_delivery or is_inconclusive:
            _unpark_more(conn, destination, result)
        elif failures and has_probe_failed and result.probes > 1:
            # A probe of several messages has failed, but the destination may still work: a sink may stop at the first
            # refusal, and one message can fail a whole batch. So a single message is unparked as a further probe. It is
            # the newest or a random one, in turn.
            counts = _Counts(newest=1) if failures % 2 else _Counts(random=1)
            result.lowest_unparked = min(_unpark(conn, destination, counts), default=None)


def unpark_due_destinations(database: Database, destinations: int) -> int:
    """Unpark messages for up to `destinations` destinations whose backoff is over: a probe, or `MIN_UNPARK_MESSAGES` if
    the destination works again. Return the number of messages.
    """
    unparked_count = 0
    with database.transaction() as conn:
        due_destinations = conn.execute(
            statement("claims/destinations/lock_due"), {"destinations": destinations}
        ).fetchall()
        for sink, name, failures in due_destinations:
            destination = {"sink": sink, "destination": name}
            counts = _probe_counts(name, failures) if failures else _Counts(MIN_UNPARK_MESSAGES)
            count = len(_unpark(conn, destination, counts))
            conn.execute(
                statement("claims/destinations/reschedule"), {**destination, "works": False, "unparked": count}
            )
            unparked_count += count
    return unparked_count


def unpark_overflow(database: Database, sink: str, name: str, messages: int) -> list[int]:
    """Unpark up to `messages` of the oldest messages that were parked because their destination is slow, and return
    their ids. Nothing is unparked if the destination is unavailable.
    """
    destination = {"sink": sink, "destination": name}
    with database.transaction() as conn:
        if _lock_destination(conn, destination)[0] != 0:
            return []
        ids = _unpark(conn, destination, _Counts(messages))
        conn.execute(statement("claims/destinations/reschedule"), {**destination, "works": True, "unparked": len(ids)})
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


def _probe_counts(name: str, failures: int) -> _Counts:
    """Return which messages to unpark as the next probe of a destination.

    Each probe has the oldest and the newest message. Every second probe, and every probe of `OTHERS`, adds random ones.
    Otherwise a few messages that are always refused could make a working destination look unavailable.
    """
    if name == OTHERS:
        return _Counts(oldest=1, newest=1, random=OTHERS_PROBE_MESSAGES)
    if failures % 2:
        return _Counts(oldest=1, newest=1)
    return _Counts(oldest=1, newest=1, random=PROBE_MESSAGES - 2)


def _lock_destination(conn: psycopg.Connection[Any], destination: Mapping[str, Any]) -> tuple[int | None, bool]:
    """Lock a destination's row, and return two values. The first is the column `failures`, or None if there is no row.
    The second is True if messages were unparked for the destination and have no outcome yet.
    """
    row = conn.execute(statement("claims/destinations/lock"), {**destination, "max": MAX_PROBE_PAUSE_S}).fetchone()
    return row or (None, False)


def _mark_unavailable(
    conn: psycopg.Connection[Any], destination: Mapping[str, Any], result: DestinationResult, *, probe: bool
) -> None:
    params = {
        "reason": result.reason,
        "refused": result.refused,
        "delivered": result.delivered > 0,
        "probe": probe,
        "failures": 0 if result.is_overflow else 1,
        "parked": result.parked,
    }
    conn.execute(
        statement("claims/destinations/mark_unavailable"),
        {**destination, **params, "base": FIRST_PROBE_PAUSE_S, "max": MAX_PROBE_PAUSE_S},
    )


def _unpark_more(conn: psycopg.Connection[Any], destination: Mapping[str, Any], result: DestinationResult) -> None:
    """Unpark the destination's next messages, after a claim that had this `result` for the destination.

    The usual number is twice `result.delivered + result.untried`. So the batches of a recovered destination double, up
    to `MAX_UNPARK_MESSAGES`.
    """
    failures, _ = _lock_destination(conn, destination)
    if failures is None:
        return
    name = destination["destination"]
    works = result.works or result.delivered > 0
    doubled_count = min(2 * (result.delivered + result.untried), MAX_UNPARK_MESSAGES)
    if result.is_selective:
        # The destination accepts some messages and refuses others. After a claim without a delivery, only one message
        # is unparked, because the refusal of a larger batch would not show which message caused it.
        ids = _unpark(conn, destination, _Counts(newest=min(max(1, 2 * result.delivered), MAX_UNPARK_MESSAGES)))
    elif failures and not works:
        ids = _unpark(conn, destination, _probe_counts(name, failures))
    elif name in POOLS:
        # Some messages of a pool may never be accepted, and must not be chosen again and again. So this takes the
        # newest messages below the lowest id that was just delivered. If there are none, it starts again at the newest
        # message of the pool.
        counts = _Counts(newest=doubled_count if result.refused else max(doubled_count, MIN_UNPARK_MESSAGES))
        ids = _unpark(conn, destination, counts._replace(below=result.lowest_delivered or HIGHEST_ID))
        if not ids:
            ids = _unpark(conn, destination, counts)
    else:
        ids = _unpark(conn, destination, _Counts(max(doubled_count, MIN_UNPARK_MESSAGES)))
    result.lowest_unparked = min(ids, default=None)
    conn.execute(statement("claims/destinations/reschedule"), {**destination, "works": works, "unparked": len(ids)})


def _unpark(conn: psycopg.Connection[Any], destination: Mapping[str, Any], counts: _Counts) -> list[int]:
    """Unpark the messages that `counts` selects for the locked destination, and return their ids.

    The candidates are messages that are parked on their own, and the first messages of the stuck keys that wait for the
    destination.
    """
    params = {**destination, **counts._asdict(), "sampled": SAMPLE_WINDOW, "from": random.getrandbits(64) - 2**63}
    ctid_by_id = dict(conn.execute(statement("claims/destinations/lock_parked"), params, binary=True).fetchall())
    stuck_key_by_id = {row[0]: row[1:] for row in conn.execute(statement("claims/destinations/lock_keys"), params)}
    ids = sorted({*ctid_by_id, *stuck_key_by_id})
    middle_ids = ids[counts.oldest : max(0, len(ids) - counts.newest)]
    outer_ids = set(ids) - set(middle_ids)
    random_ids = random.sample(middle_ids, min(counts.random, len(middle_ids)))
    ids = [*outer_ids, *random_ids]
    if ctids := Ctids(ctid_by_id[row_id] for row_id in ids if row_id in ctid_by_id):
        conn.execute(statement("claims/destinations/unpark"), {"ctids": ctids})
    unpark(
        conn, [stuck_key_by_id[row_id] for row_id in ids if row_id in stuck_key_by_id], 1, destination["destination"]
    )
    return ids
