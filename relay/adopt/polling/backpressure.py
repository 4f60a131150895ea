"""Backpressure for a mover: the number of jobs that it may still add to the outbox, under the setting `ahead`.

Messages that wait for a key, a destination, a hold or a retry say nothing about the rest of the sink. If they counted,
one broken topic would stop the whole table. So they count only while native workers can run the jobs that stay behind.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

import psycopg

from relay.adopt.polling.conversion import MoveMode
from relay.adopt.polling.transfer import Batch
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.runtime.timers import Interval

MAX_OTHERS: Final = 10_000
"""The maximum number of other writers' messages that a count reads in one shard. In one sink it is ten times that."""
COUNT_INTERVAL_S: Final = 1.0
"""Seconds after which a count is repeated, because other relays may have moved jobs."""
PAUSE_PER_ROW_S: Final = 3e-5
"""Seconds without another count, for each message beyond `MAX_OTHERS` that a count has read."""


class Backpressure:
    """Counts an adoption's messages in the outbox from time to time, and adds the jobs moved since then.

    Args:
        floors: returns the parameters of `sql/maintenance/floors.sql`, with which a count skips dead rows.
    """

    def __init__(self, adoption: AdoptionSettings, floors: Callable[[], Mapping[str, Any]]) -> None:
        self._adoption = adoption
        self._floors = floors
        self._counted = self._added = 0
        self._recount, self._pause = Interval(COUNT_INTERVAL_S), Interval(0.0)

    def add(self, batch: Batch) -> None:
        self._added += batch.moved + batch.copied

    def remaining_capacity(self, conn: psycopg.Connection[Any], mode: MoveMode) -> int:
        """Return the number of jobs that may move now."""
        adoption, has_native_workers = self._adoption, self._adoption.has_native_workers(mode.share)
        is_filling = self._added > adoption.ahead / 10 or self._counted + self._added > adoption.ahead / 2
        if (is_filling or self._recount.is_due()) and self._pause.is_due():
            limits = {"most": adoption.ahead, "others": min(10 * adoption.ahead, MAX_OTHERS), **self._floors()}
            asked = {"sink": adoption.sink, "adoption": adoption.name, **limits}
            counts = conn.execute(statement("adopt/polling/transfer/waiting"), asked).fetchall()
            if has_native_workers:
                counts += conn.execute(statement("adopt/polling/transfer/parked"), asked).fetchall()
            ours = [messages for messages, _ in counts]
            # With routes, a sink that is down must not stop the rows for the other sinks.
            self._counted, self._added = sum(ours) if has_native_workers else min(ours, default=0), 0
            self._recount.restart()
            self._pause.restart(PAUSE_PER_ROW_S * (sum(read for _, read in counts) - MAX_OTHERS))
        return max(0, adoption.ahead - self._counted - self._added)
