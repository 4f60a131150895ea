"""Decides how many rows a mover may add to the outbox.

A row that stays in its table can still be cancelled or rescheduled, so a sink's *buffer* in the outbox is kept small.
But rows move in the table's order, so a sink that must choose among them needs a large buffer. The rule is in
docs/reference/table.md#the-buffer.

Messages that wait for a key, a destination, a hold or a retry do not count, unless native workers can run the rows that
stay behind.
"""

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
BATCHES_BUFFERED_FOR_KEYS: Final = 64
"""The same limit for the large buffer of a sink that makes one call at a time for each key."""
CONFIRMATION_S: Final = 2.0
"""Seconds for which a large buffer stays small while no send has shown whether the broker can be reached."""
GROWTH_INTERVAL_S: Final = 30.0
"""Seconds after which a buffer grows by the size of a small one, again and again, while its sink refuses everything."""
MAX_OTHERS: Final = 10_000
"""The maximum number of other writers' messages that a count reads in one shard. In one sink it is ten times that."""
COUNT_INTERVAL_S: Final = 1.0
"""Seconds after which a count is repeated, because other relays may have moved jobs."""
PAUSE_PER_ROW_S: Final = 3e-5
"""Seconds without another count, for each message beyond `MAX_OTHERS` that a count has read."""


class SinkHealth(Enum):
    WORKING = auto()
    """Also for a sink that only other relays serve."""
    UNCONFIRMED = auto()
    """No fault is known, but no send has succeeded in the last `CONFIRMATION_S`."""
    REFUSING = auto()
    """Sends fail. The messages may be the cause, so the sink needs others to try."""
    UNREACHABLE = auto()
    """Sends fail to connect. Only another send can show a recovery, so the sink needs some messages."""
    DISCONNECTED = auto()
    """This relay cannot connect to the broker, or has not done so yet."""
    STARTING = auto()
    """This relay does not know yet whether the sink is `CONFLICTING`."""
    CONFLICTING = auto()
    """Another relay sends the sink's messages to a different destination, and would do so with this relay's rows."""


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


class Duration:
    """The time for which a condition has held without a break."""

    def __init__(self) -> None:
        self._since: float | None = None

    def update(self, *, holds: bool) -> None:
        if not holds:
            self._since = None
        elif self._since is None:
            self._since = time.monotonic()

    @property
    def seconds(self) -> float:
        return 0.0 if self._since is None else time.monotonic() - self._since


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
        self._fair_sinks = {sink.name for sink in sinks if sink.fair_by}
        self._refusing = Duration()
        self._unconfirmed = Duration()
        self._buffers: list[Buffer] = []
        self._claimed = defaultdict[str, RecentPeak](RecentPeak)
        self._added = 0
        self._recount = Interval(COUNT_INTERVAL_S)
        self._count_pause = Interval(0.0)

    def add(self, batch: Batch) -> None:
        self._added += batch.moved + batch.copied

    def remaining_capacity(self, conn: psycopg.Connection[Any], mode: MoveMode) -> int:
        """Return the number of rows that may move now."""
        has_workers = self._adoption.has_native_workers(mode.share)
        if self._is_count_due():
            self._count(conn, with_parked=has_workers)
        states = {self._health(buffer.sink) for buffer in self._buffers}
        # The next rows of a routed table may be for any of its sinks.
        if SinkHealth.STARTING in states:
            return 0
        has_messages = self._buffered + self._added > 0
        self._refusing.update(holds=SinkHealth.REFUSING in states)
        self._unconfirmed.update(holds=has_messages and SinkHealth.UNCONFIRMED in states)
        limits = {buffer: 0 if self._is_down(buffer, mode) else self._limit(buffer) for buffer in self._buffers}
        if has_workers:
            return max(0, max(limits.values(), default=BUFFER_MESSAGES) - self._added - self._buffered)
        # With several sinks, the next row may be for the one that has room, and the added rows may be for another.
        free = max((limit - buffer.messages for buffer, limit in limits.items()), default=BUFFER_MESSAGES)
        return max(0, free if len(limits) > 1 else free - self._added)

    def conflicting_sinks(self) -> tuple[str, ...]:
        """Return the adoption's sinks that another relay sends to a different destination."""
        return tuple(buffer.sink for buffer in self._buffers if self._health(buffer.sink) is SinkHealth.CONFLICTING)

    def blocking_conflict(self) -> str | None:
        """Return the name of a conflicting sink if all of the adoption's sinks conflict, so that no row can move."""
        sinks = self.conflicting_sinks()
        return sinks[0] if sinks and len(sinks) == len(self._buffers) else None

    @property
    def _buffered(self) -> int:
        return sum(buffer.messages for buffer in self._buffers)

    def _is_down(self, buffer: Buffer, mode: MoveMode) -> bool:
        if buffer.is_paused or self._health(buffer.sink) is SinkHealth.CONFLICTING:
            return True
        # During a migration, the gates and the ramp watch the buffer, and a rollback returns its jobs.
        spares_table = not mode.may_return or self._adoption.is_bridge
        is_disconnected = self._health(buffer.sink) is SinkHealth.DISCONNECTED
        return spares_table and self._adoption.has_default_ahead and is_disconnected

    def _limit(self, buffer: Buffer) -> int:
        """Return the number of messages that the buffer may hold."""
        ahead = self._adoption.ahead
        if not self._adoption.has_default_ahead:
            return ahead
        health = self._health(buffer.sink)
        small_size = min(
            BUFFER_MESSAGES + CLAIMS_BUFFERED * self._claimed[buffer.sink].value,
            self._rows_in(buffer, BATCHES_BUFFERED),
        )
        if health is SinkHealth.UNREACHABLE:
            size = small_size
        elif len(self._buffers) > 1:
            size = ahead
        elif health is SinkHealth.UNCONFIRMED and self._unconfirmed.seconds < CONFIRMATION_S:
            size = small_size
        elif buffer.sink in self._fair_sinks:
            size = ahead
        elif any(sink.name == buffer.sink and _makes_one_call_per_key(sink) for sink in self._poller.sinks):
            size = self._rows_in(buffer, BATCHES_BUFFERED_FOR_KEYS)
        else:
            size = small_size
        growth = small_size * int(self._refusing.seconds / GROWTH_INTERVAL_S)
        return min(size + growth, ahead)

    def _rows_in(self, buffer: Buffer, batches: int) -> int:
        """Return the size of a buffer whose unclaimed messages have this many times `batch_bytes`."""
        return buffer.claimed + batches * self._poller.size.rows_per_batch_bytes

    def _is_count_due(self) -> bool:
        limit = min(map(self._limit, self._buffers), default=0)
        is_filling = self._added > limit / 10 or self._buffered + self._added > limit / 2
        return (is_filling or self._recount.is_due()) and self._count_pause.is_due()

    def _count(self, conn: psycopg.Connection[Any], *, with_parked: bool) -> None:
        self._buffers = [Buffer(*row) for row in self._query(conn, "buffers")]
        self._added = 0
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


def _makes_one_call_per_key(sink: SinkSettings) -> bool:
    return sink.ordered and issubclass(sink.sink_class, Concurrent)
