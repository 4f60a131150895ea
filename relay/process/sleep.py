"""The sleep of a worker that has found nothing to claim.

A worker sleeps until it is notified. If it finds a message without a notification, notifications do not work, so it
polls: at once, and then ever more slowly. The maintenance thread makes the slowest poll, for all sinks together.
"""

from __future__ import annotations

import math
import random
import threading
import time
from collections.abc import Callable
from enum import StrEnum

from relay.runtime.liveness import expect_progress_within

MIN_POLL_INTERVAL_S = 0.001
MAX_POLL_INTERVAL_S = 1.0
IDLE_SHARE = 0.25
"""The pause between polls, as a fraction of the time since polling last found work."""
BUSY_POLL_S = 0.05
"""The longest pause in a busy sink, in seconds. Its writers send no notifications."""
STAND_BY_S = 0.05
"""The seconds for which a relay that stands by leaves a message to the relay that listens."""
KEEPALIVE_S = 45.0
"""The seconds after which a sleeping worker uses its connection, so that no proxy closes that as idle."""


class Watch(StrEnum):
    """How a relay learns of one sink's new messages. It is stored in the relay's registration."""

    LISTENS = "listens"
    """Writers notify it."""
    BUSY = "busy"
    """It claims so often that notifications would only cost time."""
    STANDS_BY = "stands_by"
    """Another relay listens or is busy. This one takes the messages that are left waiting."""
    POLLS = "polls"
    """It receives no notifications."""


class Sleep:
    """The pauses of one worker. Any thread may call `wake`, and set `watch` and `quiet_until`."""

    def __init__(self) -> None:
        self.watch = Watch.POLLS
        self.quiet_until = 0.0
        """The `time.monotonic()` until which the worker need not poll, because the maintenance thread has."""
        self.is_asleep = False
        """True while the worker waits for messages, and for nothing else."""
        self.woken_at = -math.inf
        self._wake = threading.Event()
        self._notified_at = self._begun_at = self._slept_at = -math.inf
        self._worked_at = self._polled_at = time.monotonic()
        """When the worker last had work, and when it last had work that it was not told of."""

    def wake(self, *, notified: bool = True) -> None:
        """End the sleep, or prevent the next one. `notified` is False if only a poll has seen the messages."""
        self.woken_at = time.monotonic()
        if notified:
            self._notified_at = self.woken_at
        self._wake.set()

    def take_over(self) -> None:
        """Stop standing by. The worker polls for a moment, because writers may not yet know that they should notify."""
        self.watch, self._polled_at = Watch.LISTENS, time.monotonic()
        self.wake(notified=False)

    def interrupt(self) -> None:
        """End the current sleep without news of a message, as when a send has ended."""
        self._wake.set()

    def note_listener_poll(self) -> None:
        """Note that the listener polls for this worker, which then need not begin to poll by itself."""
        self._notified_at = time.monotonic()

    def worked(self, waited_s: float) -> None:
        """Note the end of a batch, whose oldest message had waited so many seconds for its claim."""
        self._worked_at = time.monotonic()
        # A notification may come after its message was claimed, but hardly after the settle.
        if self._notified_at < self._slept_at and (self.watch != Watch.STANDS_BY or waited_s >= STAND_BY_S):
            self._polled_at = self._worked_at

    def begin(self) -> float:
        """Forget earlier calls of `wake`, and return the time of the last. Call this before `wait` or `until_work`."""
        self._begun_at = time.monotonic()
        self._wake.clear()
        return self.woken_at

    def wait(self, seconds: float) -> bool:
        """Sleep for so many seconds. Return True if `wake` ended that."""
        expect_progress_within(seconds)
        return self._wake.wait(seconds)

    def until_work(self, timeout_s: float | None, ping: Callable[[], bool]) -> None:
        """Sleep until `wake` is called, a poll is due, or `timeout_s` seconds have passed.

        Args:
            ping: uses the worker's connection. If it returns False, the sleep ends too.
        """
        if timeout_s is None:  # Otherwise the worker has yet to find what it was told of.
            self._slept_at = self._begun_at
        now = time.monotonic()
        last_work_at = self._worked_at if self.watch in (Watch.POLLS, Watch.BUSY) else self._polled_at
        max_pause_s = BUSY_POLL_S if self.watch == Watch.BUSY else MAX_POLL_INTERVAL_S
        pause_s = max(MIN_POLL_INTERVAL_S, min((now - last_work_at) * IDLE_SHARE, max_pause_s))
        may_skip = pause_s >= MAX_POLL_INTERVAL_S and timeout_s is None
        seconds = min(pause_s * random.uniform(0.75, 1.0), math.inf if timeout_s is None else timeout_s)
        ping_at = now + KEEPALIVE_S * random.uniform(0.75, 1.0)
        self.is_asleep = True
        while seconds > 0 and not self.wait(seconds) and may_skip:
            if time.monotonic() >= ping_at and ping():
                ping_at = time.monotonic() + KEEPALIVE_S
            seconds = min(self.quiet_until, ping_at) - time.monotonic()
        self.is_asleep = False
