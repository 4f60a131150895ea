"""A mover's pace: the size of its batches, and its sleep after it has caught up with its table."""

import math
import random
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Final

from relay.adopt.polling.transfer import Batch
from relay.config.adoptions import AdoptionSettings
from relay.runtime.liveness import expect_progress_within
from relay.runtime.outage_retries import Backoff

MIN_PAUSE_S: Final = 0.05
BUSY_PERIOD_S: Final = 0.008
"""Minimum seconds between polls while rows arrive so quickly that their writers omit notifications."""
BUSY_FOR_S: Final = 1.0
"""Seconds for which a table counts as busy after a batch, or after its writers have asked for polls."""
MAX_IDLE_PAUSE_S: Final = 2.0
MAX_SLOW_POLL_PAUSE_S: Final = 30.0
MAX_BLOCKED_PAUSE_S: Final = 0.25
IDLE_POLL_FRACTION: Final = 0.05
"""The largest fraction of its time that an idle mover spends polling.

A poll that finds nothing can be slow, as it scans all the jobs that it may not take.
"""


class BatchSize:
    """The number of jobs that a mover asks for. It doubles after each full batch.

    Args:
        large_batch: the size to which it may grow unless `batch_messages` is set; 0 if it may not grow.
    """

    def __init__(self, adoption: AdoptionSettings, large_batch: int) -> None:
        self.was_full = False
        self.rows_per_batch_bytes = adoption.ahead
        """The number of rows that fit into `batch_bytes`, estimated from the last batch."""
        self._batch_bytes = adoption.batch_bytes
        self._size = self._default_size = self._max_size = adoption.batch_messages
        if "batch_messages" not in adoption.model_fields_set:
            # Two batches must fit into `ahead`, so that the sink can send one while the next is moved.
            self._max_size = max(self._default_size, min(large_batch, adoption.ahead // 2))

    def limit(self, *, is_alone: bool) -> int:
        """Return the size of the next batch. `is_alone` is true if no native workers run."""
        return self._size if is_alone else min(self._size, self._default_size)

    def shrink(self) -> None:
        """Start again with single jobs."""
        self._size = 1

    def note(self, batch: Batch) -> None:
        if batch.body_bytes:
            self.rows_per_batch_bytes = max(1, self._batch_bytes * batch.moved // batch.body_bytes)
        # Rows beyond `batch_bytes` would be locked and measured, but not moved.
        max_size = min(self._max_size, self.rows_per_batch_bytes) if self.was_full else batch.moved
        self._size = min(2 * self._size, max(max_size, self._default_size))


class Pauses:
    """The seconds between rounds. They grow while rounds move nothing."""

    def __init__(self) -> None:
        self.after_errors = Backoff(0.5, 30.0)
        self._pause_s = MIN_PAUSE_S
        self._polls_s = deque([0.0], maxlen=2)

    @property
    def idle_poll_s(self) -> float:
        """The duration of a poll that finds nothing. This is the shorter of the last two polls, to ignore outliers."""
        return min(self._polls_s)

    def reset(self) -> None:
        self._pause_s = BUSY_PERIOD_S / 2
        self._polls_s.append(0.0)

    def after_blocked(self) -> float:
        self._pause_s = min(self._pause_s * 2, MAX_BLOCKED_PAUSE_S)
        return self._pause_s

    def after_idle(self, took_s: float) -> float:
        self._polls_s.append(took_s)
        self._pause_s = min(max(self._pause_s, MIN_PAUSE_S) * 2, MAX_IDLE_PAUSE_S) * random.uniform(0.8, 1.0)
        return max(self._pause_s, min(self.idle_poll_s / IDLE_POLL_FRACTION, MAX_SLOW_POLL_PAUSE_S))


class Sleep:
    """Waits for new rows.

    Args:
        wait: sleeps for the given seconds, and returns True if the process is stopping.
    """

    def __init__(self, wait: Callable[[float], bool]) -> None:
        self.wait = wait
        self._notified = threading.Event()
        self._was_notified = False
        self._round_began_at = self._moved_at = self._poll_requested_at = -math.inf

    @property
    def is_busy(self) -> bool:
        """True if rows have moved within `BUSY_FOR_S`."""
        return time.monotonic() - self._moved_at < BUSY_FOR_S

    @property
    def must_poll(self) -> bool:
        """True while new rows are likely to come without a notification."""
        return self.is_busy and time.monotonic() - self._poll_requested_at < BUSY_FOR_S

    def notify(self, *, may_miss_some: bool = False) -> None:
        """End the sleep. `may_miss_some` is true if writers leave notifications out. Any thread may call this."""
        if may_miss_some:
            self._poll_requested_at = time.monotonic()
        self._notified.set()

    def begin_round(self) -> None:
        self._round_began_at = time.monotonic()
        self._notified.clear()

    def note_move(self) -> None:
        self._moved_at = time.monotonic()
        self._was_notified = False

    def until_rows(self, seconds: float, poll_s: float) -> bool:
        """Sleep for up to `seconds`, after a poll that took `poll_s`. Return True if the process is stopping."""
        # Any role can send notifications. If the last one led to no move, sleep briefly, so that a flood of
        # notifications cannot cause a busy loop.
        min_sleep_s = MIN_PAUSE_S if self._was_notified else 0.0
        if self.must_poll:
            min_sleep_s = max(BUSY_PERIOD_S - (time.monotonic() - self._round_began_at), poll_s)
            seconds = min(seconds, (time.monotonic() - self._moved_at) / 4)
        if self.wait(min_sleep_s):
            return True
        expect_progress_within(seconds)
        self._was_notified = self._notified.wait(max(seconds - min_sleep_s, 0.0))
        return self.wait(0.0)
