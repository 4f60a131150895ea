"""The sleep of a worker that has found nothing to claim.

A worker sleeps until it is notified. If it finds a message without a notification, notifications do not work, so the
worker polls, at increasing intervals. Once the interval has reached its maximum, the maintenance thread polls instead,
for all sinks together.
"""

import math
import random
import threading
import time
from collections.abc import Callable
from enum import StrEnum

from relay.runtime.liveness import expect_progress_within

MIN_POLL_INTERVAL_S = 0.001
MAX_POLL_INTERVAL_S = 1.0
PAUSE_FRACTION = 0.25
"""The pause between polls, as a fraction of the time since polling last found work."""
BUSY_POLL_S = 0.05
"""The maximum poll interval of a busy sink, in seconds. Writers send no notifications for a busy sink."""
STAND_BY_S = 0.05
"""The seconds that a message must have waited before a standby relay claims it, so that the listening relay can claim
it first.
"""
KEEPALIVE_S = 45.0
"""The seconds after which a sleeping worker pings the database, so that a proxy does not close its idle connection."""


class WatchMode(StrEnum):
    """How a relay learns of one sink's new messages. It is stored in the relay's registration."""

    LISTENS = "listens"
    """Writers notify the relay."""
    BUSY = "busy"
    """The relay claims so often that notifications would only cost time."""
    STANDS_BY = "stands_by"
    """Another relay listens or is busy. This relay takes only the messages that are left waiting."""
    POLLS = "polls"
    """The relay polls, because it receives no notifications."""


class Sleep:
    """The pauses of one worker. Any thread may call `wake`, and set `watch` and `quiet_until`."""

    def __init__(self) -> None:
        self.watch = WatchMode.POLLS
        self.quiet_until = 0.0
        """The `time.monotonic()` until which the worker need not poll, because the maintenance thread has polled for
        it.
        """
        self.is_asleep = False
        """True while the worker waits for messages, and for nothing else."""
        self.woken_at = -math.inf
        self._wake = threading.Event()
        self._notified_at = self._wake_cleared_at = self._slept_at = -math.inf
        self._worked_at = self._unnotified_work_at = time.monotonic()
        """The times at which the worker last had work, and at which it last found work without a notification."""

    def wake(self, *, notified: bool = True) -> None:
        """End the sleep, or prevent the next one. `notified` is False if only a poll has seen the messages."""
        self.woken_at = time.monotonic()
        if notified:
            self._notified_at = self.woken_at
        self._wake.set()

    def take_over(self) -> None:
        """Stop standing by. The worker polls for a moment, because writers may not yet know that they should notify."""
        # Read the clock first, so that no call separates the two changes that the worker's thread reads.
        now = time.monotonic()
        self.watch = WatchMode.LISTENS
        self._unnotified_work_at = now
        self.wake(notified=False)

    def interrupt(self) -> None:
        """End the current sleep for a reason other than a new message, such as the end of a send."""
        self._wake.set()

    def note_listener_poll(self) -> None:
        """Note that the listener polls for this worker, which then need not begin to poll by itself."""
        self._notified_at = time.monotonic()

    def worked(self, waited_s: float) -> None:
        """Note the end of a batch, whose oldest message had waited `waited_s` seconds for its claim."""
        self._worked_at = time.monotonic()
        # Check for a missing notification only now. A notification may arrive after its message was claimed, but rarely
        # after the settle.
        if self._notified_at < self._slept_at and (self.watch != WatchMode.STANDS_BY or waited_s >= STAND_BY_S):
            self._unnotified_work_at = self._worked_at

    def clear_wake(self) -> float:
        """Forget earlier calls of `wake`, and return the time of the last such call. Call this before `wait` or
        `until_work`.
        """
        self._wake_cleared_at = time.monotonic()
        self._wake.clear()
        return self.woken_at

    def wait(self, seconds: float) -> bool:
        """Sleep for up to `seconds`. Return True if the worker was woken early."""
        expect_progress_within(seconds)
        return self._wake.wait(seconds)

    def until_work(self, timeout_s: float | None, ping: Callable[[], bool]) -> None:
        """Sleep until `wake` is called, a poll is due, or `timeout_s` seconds have passed.

        Args:
            ping: uses the worker's connection. If it returns False, the sleep ends too.
        """
        # A worker that passes a timeout may still have to claim messages of an earlier notification. Leave `_slept_at`
        # unchanged then, so that `worked` does not conclude that those messages came without a notification.
        if timeout_s is None:
            self._slept_at = self._wake_cleared_at
        now = time.monotonic()
        last_work_at = self._worked_at if self.watch in (WatchMode.POLLS, WatchMode.BUSY) else self._unnotified_work_at
        max_pause_s = BUSY_POLL_S if self.watch == WatchMode.BUSY else MAX_POLL_INTERVAL_S
        pause_s = max(MIN_POLL_INTERVAL_S, min((now - last_work_at) * PAUSE_FRACTION, max_pause_s))
        may_skip_polls = pause_s >= MAX_POLL_INTERVAL_S and timeout_s is None
        seconds = min(pause_s * random.uniform(0.75, 1.0), math.inf if timeout_s is None else timeout_s)
        ping_at = now + KEEPALIVE_S * random.uniform(0.75, 1.0)
        self.is_asleep = True
        while seconds > 0 and not self.wait(seconds) and may_skip_polls:
            if time.monotonic() >= ping_at and ping():
                ping_at = time.monotonic() + KEEPALIVE_S
            seconds = min(self.quiet_until, ping_at) - time.monotonic()
        self.is_asleep = False
