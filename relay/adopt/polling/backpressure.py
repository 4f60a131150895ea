"""Decides how many rows a mover may add to the outbox.

A row that stays in its table can still be cancelled or rescheduled, so a sink's *buffer* in the outbox is kept small.
But rows move in the table's order, so a sink that must choose among them needs a large buffer. The rule is in
docs/reference/table.md#the-buffer.

Messages that wait for a key, a destination, a hold or a retry do not count, unless native workers can run the rows that
stay behind.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from enum import Enum, auto
from typing import Any, Final, NamedTuple

import psycopg

from relay.adopt.polling.conversion import MoveMode
from relay.adopt.polling.poller import Poller
from relay.adopt.polling.transfer import Batch
from relay.basics.statements import statement
from relay.config.settings import SinkSettings
from relay.runtime.timers import Interval
from sinks.contract.concurrency import Concurrent

BUFFER_MESSAGES: Final = 1000
"""The size of a small buffer while its sink has no claims."""
CLAIMS_BUFFERED: Final = 3
"""A small buffer also holds the current claims and the next two of the same size, so that no worker waits."""
BATCHES_BUFFERED: Final = 4
"""The unclaimed messages of a small buffer have at most about this many times `batch_bytes`."""
GROWTH_INTERVAL_S: Final = 30.0
"""Seconds after which a small buffer grows by its original size, again and again, while its sink refuses everything."""
MAX_OTHERS: Final = 10_000
"""The maximum number of other writers' messages that a count reads in one shard. In one sink it is ten times that."""
COUNT_INTERVAL_S: Final = 1.0
"""Seconds after which a count is repeated, because other relays may have moved jobs."""
PAUSE_PER_ROW_S: Final = 3e-5
"""Seconds without another count, for each message beyond `MAX_OTHERS` that a count has read."""


class SinkHealth(Enum):
    WORKING = auto()
    """Also for a sink that only other relays serve."""
    REFUSING = auto()
    """Sends fail. The messages may be the cause, so the sink needs others to try."""
    DISCONNECTED = auto()
    """This relay cannot connect to the broker, or has not done so yet."""


class Buffer(NamedTuple):
    sink: str
    messages: int
    """The number of the adoption's ready and claimed messages."""
    rows_read: int
    claimed: int
    """The number of messages that any relay is sending."""
    is_paused: bool


class RecentPeak:
    """The largest value of the last few seconds. A count often falls between two claims, and sees none."""

    def __init__(self) -> None:
        self.value = 0
        self._expiry = Interval(5.0)

    def update(self, value: int) -> None:
        if value >= self.value or self._expiry.is_due():
            self.value = value
            self._expiry.restart()


class Backpressure:
    """Counts an adoption's messages in the outbox from time to time, and adds the rows moved since then.

    Args:
        health: returns the state of a sink by its name.
        floors: returns the parameters of `sql/maintenance/floors.sql`, with which a count skips dead rows.
    """

    def __init__(
        self,
        poller: Poller,
        sinks: Collection[SinkSettings],
        health: Callable[[str], SinkHealth],
        floors: Callable[[], Mapping[str, Any]],
    ) -> None:
        self._adoption = poller.transfer.adoption
        self._poller = poller
        self._health = health
        self._floors = floors
        self._large_buffer_sinks = {sink.name for sink in sinks if _needs_large_buffer(sink)}
        self._refusing_since: float | None = None
        self._buffers: list[Buffer] = []
        self._claimed = defaultdict[str, RecentPeak](RecentPeak)
        self._added = 0
        self._recount, self._count_pause = Interval(COUNT_INTERVAL_S), Interval(0.0)

    def add(self, batch: Batch) -> None:
        self._added += batch.moved + batch.copied

    def remaining_capacity(self, conn: psycopg.Connection[Any], mode: MoveMode) -> int:
        """Return the number of rows that may move now."""
        has_workers = self._adoption.has_native_workers(mode.share)
        if self._is_count_due():
            self._count(conn, with_parked=has_workers)
        is_refusing = any(self._health(buffer.sink) is SinkHealth.REFUSING for buffer in self._buffers)
        self._refusing_since = (self._refusing_since or time.monotonic()) if is_refusing else None
        limits = {buffer: 0 if self._is_down(buffer, mode) else self._limit(buffer) for buffer in self._buffers}
        if has_workers:
            return max(0, max(limits.values(), default=BUFFER_MESSAGES) - self._added - self._buffered)
        # With several sinks, the next row may be for the one that has room, and the added rows may be for another.
        free = max((limit - buffer.messages for buffer, limit in limits.items()), default=BUFFER_MESSAGES)
        return max(0, free if len(limits) > 1 else free - self._added)

    @property
    def _buffered(self) -> int:
        return sum(buffer.messages for buffer in self._buffers)

    def _is_down(self, buffer: Buffer, mode: MoveMode) -> bool:
        if buffer.is_paused:
            return True
        # During a migration, the gates and the ramp watch the buffer, and a rollback returns its jobs.
        spares_table = not mode.may_return or self._adoption.is_bridge
        return (
            spares_table and self._adoption.has_default_ahead and self._health(buffer.sink) is SinkHealth.DISCONNECTED
        )

    def _limit(self, buffer: Buffer) -> int:
        adoption = self._adoption
        if not adoption.has_default_ahead or len(self._buffers) > 1 or buffer.sink in self._large_buffer_sinks:
            return adoption.ahead
        limit = min(
            BUFFER_MESSAGES + CLAIMS_BUFFERED * self._claimed[buffer.sink].value,
            buffer.claimed + BATCHES_BUFFERED * self._poller.size.rows_per_batch_bytes,
        )
        if self._refusing_since is not None:
            limit *= 1 + int((time.monotonic() - self._refusing_since) / GROWTH_INTERVAL_S)
        return min(limit, adoption.ahead)

    def _is_count_due(self) -> bool:
        limit = min(map(self._limit, self._buffers), default=0)
        is_filling = self._added > limit / 10 or self._buffered + self._added > limit / 2
        return (is_filling or self._recount.is_due()) and self._count_pause.is_due()

    def _count(self, conn: psycopg.Connection[Any], *, with_parked: bool) -> None:
        self._buffers, self._added = [Buffer(*row) for row in self._query(conn, "buffers")], 0
        for buffer in self._buffers:
            self._claimed[buffer.sink].update(buffer.claimed)
        rows_read = sum(buffer.rows_read for buffer in self._buffers)
        if with_parked:
            ((self._added, parked_read),) = self._query(conn, "parked")
            rows_read += parked_read
        self._recount.restart()
        self._count_pause.restart(PAUSE_PER_ROW_S * (rows_read - MAX_OTHERS))

    def _query(self, conn: psycopg.Connection[Any], name: str) -> list[tuple[Any, ...]]:
        adoption = self._adoption
        params = {"sink": adoption.sink, "adoption": adoption.name, **self._floors()}
        params |= {"most": adoption.ahead, "others": min(10 * adoption.ahead, MAX_OTHERS)}
        return conn.execute(statement(f"adopt/polling/backpressure/{name}"), params).fetchall()


def _needs_large_buffer(sink: SinkSettings) -> bool:
    """Return whether the sink takes turns among groups, or makes one call at a time for each key."""
    return bool(sink.fair_by) or (sink.ordered and issubclass(sink.sink_class, Concurrent))
