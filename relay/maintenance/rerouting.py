"""Routes the unrouted messages that `relay apply` missed.

When `relay apply` adds a route, it routes the waiting messages that match. It cannot see a message whose transaction is
still open, so that message is still unrouted after its commit.
"""

import random
from collections.abc import Sequence
from typing import Any, NamedTuple

from psycopg import Connection

from relay.basics.statements import statement
from relay.config.settings import UNROUTED
from relay.database.connection import Database
from relay.database.locks import in_pieces
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.log import log

MAX_MESSAGES = 1000
"""The maximum number of unrouted messages that one run reads. There may be millions that no route matches."""
MAX_SEARCH_S = 0.5
"""Seconds that one run may spend on singling out messages that conflict with an open transaction."""


class Page(NamedTuple):
    """The result of `route_page`."""

    routed: int
    locked: int
    """The number of messages that have a route, and were skipped because of another transaction."""
    next_after: int
    """The id after which the next page begins, or 0 after the last page."""
    newest_routable_id: int | None
    """The highest id of a routable message among the newest `MAX_MESSAGES` unrouted messages, or None. That message
    need not be in this page.
    """
    unmatched: int
    """The number of this page's messages that no route matches."""

    def warn_of_unmatched(self) -> None:
        if self.unmatched:
            text = "messages wait, because no route matches their kind: relay messages list --sink unrouted"
            log.warning(text, code="messages_without_route", count=self.unmatched, capped=bool(self.next_after))


class Rerouting(MaintenanceJob):
    """Routes the unrouted messages that a route now matches.

    Each run reads one page, and the scan starts over after the last page. Once the job has found a matching message, it
    reads the remaining pages without pausing.
    """

    name = "rerouting"
    interval_s = 10.0

    def __init__(self, database: Database) -> None:
        super().__init__(database)
        self._after_id = 0
        self._newest_id: int | None = None
        self._skips_pauses = self._has_warned = False

    def run(self) -> Result:
        page = route_page(self.database, self._after_id)
        if not self._after_id:
            if not self._has_warned:
                page.warn_of_unmatched()
            self._has_warned = page.unmatched > 0
        # A routable message stays unrouted if its sink already has a pending message with the same dedupe_key. Ignore
        # an id that the previous run saw too, because otherwise such a message would keep this job from ever pausing.
        has_new_match = page.routed > 0 or page.newest_routable_id not in (None, self._newest_id)
        self._after_id = page.next_after
        self._newest_id = page.newest_routable_id
        continues_fast_scan = self._skips_pauses and self._after_id > 0
        # Slow down at locked rows, which usually mean that another relay is doing the same work.
        self._skips_pauses = (has_new_match or continues_fast_scan) and not page.locked
        return Result(page.routed, next_run_s=0 if self._skips_pauses else self.interval_s * random.uniform(0.8, 1.2))


def route_page(database: Database, after: int) -> Page:
    """Read up to `MAX_MESSAGES` due, unrouted messages with ids above `after`, and route those that match."""
    rows = database.query(statement("admin/rerouting/unrouted_part"), {"after": after, "messages": MAX_MESSAGES})
    routable = [(ctid, has_dedupe_key) for ctid, _, has_dedupe_key, matches, _ in rows if matches]
    routed, unblocked_count = _route(database, routable, MAX_SEARCH_S)
    if routed:
        log.info("messages were routed", code="messages_routed", count=routed)
    next_after = rows[-1][1] if len(rows) == MAX_MESSAGES else 0
    return Page(
        routed, len(routable) - unblocked_count, next_after, rows[0][-1] if rows else None, len(rows) - len(routable)
    )


def route_again(database: Database, rows: Sequence[tuple[Any, ...]], *, seconds: float) -> int:
    """Insert unrouted messages again, so that the trigger routes them. Return how many were routed.

    A message is skipped if an open transaction writes the same `dedupe_key`: waiting for that would block other
    writers.

    Args:
        rows: the ctid of each message, and whether it has a `dedupe_key`.
        seconds: the time limit for finding the messages to skip.
    """
    return _route(database, rows, seconds)[0]


def _route(database: Database, rows: Sequence[tuple[Any, ...]], seconds: float) -> tuple[int, int]:
    """Return the number of routed messages, and the number of messages that no lock blocked."""
    # Route the messages without a dedupe_key first, so that a conflict on another message's key cannot delay them.
    parts = [[ctid for ctid, has_key in rows if has_key is with_key] for with_key in (False, True)]
    pieces = [piece for part in parts for piece in in_pieces(database, _reinsert, part, seconds=seconds)]
    return sum(routed for routed, _ in pieces), sum(unblocked_count for _, unblocked_count in pieces)


def _reinsert(conn: Connection[Any], ctids: list[str]) -> tuple[int, int]:
    routed = conn.execute(statement("admin/rerouting/reroute"), {"ctids": ctids, "sink": UNROUTED, "to_sink": None})
    return routed.rowcount, len(ctids)
