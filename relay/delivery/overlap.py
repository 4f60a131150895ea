"""The setting `overlap`: during a backlog, a second worker sends a batch while the first waits for the network.

Both are ordinary workers with their own claims, so order and fences work as with `workers = 2`. But the second claims
only while the first sends large batches, and a crash repeats no more than `batch_messages` messages of the two.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from typing import Any, Final

from relay.claims.queue import Queue
from relay.delivery.active import ActiveClaim
from relay.delivery.batch_engine import BatchEngine
from sinks.base import Outcome, Sink

LARGE_BATCH_BYTES: Final = 128 * 1024
"""The smallest batch, in bytes, that takes enough CPU time to justify a second worker and its connections."""


class Overlap:
    """Divides `batch_messages` between the two workers. A fenced sink repeats nothing, so each gets the full number."""

    def __init__(self, batch_messages: int, *, fenced: bool) -> None:
        self._full = batch_messages
        self._part = batch_messages if fenced else batch_messages // 2
        self._fenced = fenced
        self._lock = threading.Lock()
        self._is_wanted = self._second_is_active = False
        self.wake_second: Callable[[], None] = lambda: None

    def first_claimed(self, messages: int, size: int, *, has_backlog: bool) -> None:
        """Note the first worker's only claim, which has `size` bytes. Wake the second worker if there is room."""
        # Halving a full batch would slow down a single hot key, which a second worker cannot help with.
        has_room = self._fenced or messages < self._part
        with self._lock:
            self._is_wanted = has_backlog and has_room and size >= LARGE_BATCH_BYTES
        if self._is_wanted:
            self.wake_second()

    def room_of_first(self) -> int:
        with self._lock:
            return self._part if self._is_wanted or self._second_is_active else self._full

    def room_of_second(self) -> int:
        """Return the most messages of the second worker's next claim, and reserve them until `second_stopped`."""
        with self._lock:
            self._second_is_active |= self._is_wanted
            return self._part if self._is_wanted else 0

    def second_stopped(self) -> None:
        with self._lock:
            self._second_is_active = False


class _OverlapEngine(BatchEngine):
    def __init__(self, overlap: Overlap, queue: Queue, sink: Sink, **arguments: Any) -> None:
        super().__init__(queue, sink, **arguments)
        self._overlap = overlap


class FirstEngine(_OverlapEngine):
    """The engine of the worker that always runs."""

    def run_once(self) -> float | None:
        if (wait := super().run_once()) != 0.0:
            self._overlap.first_claimed(0, 0, has_backlog=False)
        return wait

    def _start(self, active: ActiveClaim, decided: Mapping[int, Outcome]) -> None:
        # A message above `batch_bytes` calls no second worker, so that two of them are rarely in memory at once.
        size = active.claim.size if len(active.claim.rows) > 1 else 0
        self._overlap.first_claimed(len(active.claim.rows), size, has_backlog=self.queue.has_backlog)
        super()._start(active, decided)

    def _batch_messages(self) -> int:
        return self._overlap.room_of_first()


class SecondEngine(_OverlapEngine):
    """The engine of the worker that runs only during a backlog."""

    def stand_down(self) -> bool:
        """Leave the sink to the first worker. Return False if a database error requires another call."""
        self._overlap.second_stopped()
        return self._claimer.stand_down()

    def _batch_messages(self) -> int:
        return 0 if self.queue.shared.unavailable else self._overlap.room_of_second()
