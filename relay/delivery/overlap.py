"""The setting `overlap`: during a backlog, a second worker sends a batch while the first waits for the network.

Both are ordinary workers with their own claims, so order and fences work as with `workers = 2`. But the second worker
claims only while the first sends large batches, and a crash repeats at most `batch_messages` messages in total.
"""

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
    """Divides `batch_messages` between the two workers, to limit the duplicates after a crash. A fenced sink sends no
    duplicates, so each of its workers gets the full limit.
    """

    def __init__(self, batch_messages: int, *, fenced: bool) -> None:
        self._full_limit = batch_messages
        self._divided_limit = batch_messages if fenced else batch_messages // 2
        self._lock = threading.Lock()
        self._is_divided = self._needs_second = self._second_is_active = False
        self.wake_second: Callable[[], None] = lambda: None

    def first_claimed(self, messages: int, *, is_divisible: bool) -> None:
        """Record the first worker's current claim. Wake the second worker if it can help and the claim leaves capacity
        for it.

        Args:
            is_divisible: True if the claim is part of a backlog that two workers would send faster.
        """
        with self._lock:
            self._is_divided = is_divisible and self._divided_limit > 0
            self._needs_second = self._is_divided and messages <= self._divided_limit
        if self._needs_second:
            self.wake_second()

    def capacity_of_first(self) -> int:
        with self._lock:
            return self._divided_limit if self._is_divided or self._second_is_active else self._full_limit

    def capacity_of_second(self) -> int:
        """Return the maximum size of the second worker's next claim, which stays reserved until `second_stopped`."""
        with self._lock:
            self._second_is_active |= self._needs_second
            return self._divided_limit if self._needs_second else 0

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
            self._overlap.first_claimed(0, is_divisible=False)
        return wait

    def _start(self, active_claim: ActiveClaim, preset_outcomes: Mapping[int, Outcome]) -> None:
        claim = active_claim.claim
        # A single message above `batch_bytes` does not wake the second worker, so that two such messages are rarely in
        # memory at once.
        is_large = len(claim.rows) > 1 and claim.size >= LARGE_BATCH_BYTES
        # A second worker cannot help with a hot key, and halving that key's batches would slow it down.
        is_spread = not claim.ordered or len(claim.shards) > 1
        self._overlap.first_claimed(len(claim.rows), is_divisible=self.queue.has_backlog and is_large and is_spread)
        super()._start(active_claim, preset_outcomes)

    def _batch_messages(self) -> int:
        return self._overlap.capacity_of_first()


class SecondEngine(_OverlapEngine):
    """The engine of the worker that runs only during a backlog."""

    def stand_down(self) -> bool:
        """Leave the sink to the first worker. Return False if a database error requires another call."""
        self._overlap.second_stopped()
        return self._claimer.stand_down()

    def _batch_messages(self) -> int:
        return 0 if self.queue.shared.unavailable else self._overlap.capacity_of_second()
