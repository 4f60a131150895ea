"""Holds, by which an operator stops matching messages for a while.

A row in `relay.holds` is enough to stop the messages, because every claim checks that table. `park` only saves relays
from claiming and parking the backlog themselves.
"""

from collections.abc import Iterator
from dataclasses import asdict, replace
from datetime import datetime
from functools import partial
from typing import NamedTuple

from relay.admin import audit, messages
from relay.admin.messages import Filters, Operation
from relay.basics.statements import statement
from relay.claims.stuck_keys import park_on_hold
from relay.database.connection import Database
from relay.database.decoding import time_of
from relay.maintenance.holds import release_hold


class ActiveHold(NamedTuple):
    """An active hold. A filter (`sink`, `kind`, `key` or `header`) that is None matches every message."""

    id: int
    sink: str | None
    kind: str | None
    key: str | None
    header: str | None
    header_value: str | None
    """The value that the header named by `header` must have, as JSON text."""
    reason: str
    role: str
    since: datetime
    until: datetime | None
    waiting: int
    """The number of messages that the hold has parked so far, including later messages with the same keys."""


def begin(database: Database, filters: Filters, reason: str, seconds: float | None) -> int:
    """Create a hold on the sink, kind, key and header of `filters`, and return its id. It applies from the next claim.

    Args:
        seconds: the time until the hold expires. None means never.
    """
    with database.transaction() as conn:
        ((hold,),) = conn.execute(
            statement("admin/holds/create"), {**asdict(filters), "reason": reason, "seconds": seconds}
        )
        audit.record(conn, 1)
    return int(hold)


def due(database: Database, filters: Filters) -> tuple[int, Filters]:
    """Return the number of ready messages that match `filters`, and the filters to pass to `park`.

    The returned filters select only ready messages that exist now.
    """
    return messages.count(database, replace(filters, states=["due"], parked=False))


def park(database: Database, hold: int, filters: Filters) -> Iterator[int]:
    """Park the messages that match `filters` under the hold with the id `hold`. Yields the number in each batch.

    `filters` is the result of `due`.
    """
    operation = Operation(partial(park_on_hold, hold=hold), audited=False)
    # The second pass finds messages that were claimed during the first. It also visits the dead index entries that the
    # first pass left, so PostgreSQL marks them and claims can skip them.
    for _ in range(2):
        yield from (results["changed"] for results in messages.change(database, filters, operation))


def listed(database: Database) -> list[ActiveHold]:
    """Return the holds that are in force, oldest first."""
    return [
        ActiveHold._make([*columns, time_of(since), None if until is None else time_of(until), waiting])
        for *columns, since, until, waiting in database.query(statement("admin/holds/list"))
    ]


def end(database: Database, ids: list[int] | None) -> list[int]:
    """End the holds with these ids (None: all) and release their messages. Return the ids that were in force.

    If this is interrupted, relays release the rest.
    """
    ended_ids = [hold for (hold,) in audit.change(database, statement("admin/holds/end"), {"ids": ids})]
    for hold in ended_ids:
        while release_hold(database, hold):
            pass
    return sorted(ended_ids)
