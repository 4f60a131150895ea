"""Tells a stuck thread from one that waits, for `/livez`.

Before a thread waits for anything with a time limit, it calls `expect_progress_within`: for each statement, send and
pause. So an outage of the database or a broker never looks like a stuck thread, however long it lasts. A thread that
overruns its own limit does: a deadlock, an endless loop, or a library that ignores its time-out.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable


class MonitoredThread(threading.Thread):
    """A daemon thread that reports when it will next make progress.

    Args:
        slack: seconds that the thread may always take beyond the time that it announces.
    """

    def __init__(self, run: Callable[[], None], name: str, slack: float = 0.0) -> None:
        super().__init__(target=run, name=name, daemon=True)
        self._slack = slack
        self.back_by = time.monotonic()
        """The `time.monotonic()` by which the thread has announced its next progress."""
        self.work_done_by: Callable[[], float] = lambda: math.inf
        """Returns the same for the work that it has started elsewhere."""

    def is_late(self, after: float) -> bool:
        """Return whether the thread itself has overrun its announced time by more than `after` seconds."""
        return time.monotonic() > self.back_by + self._slack + after

    def is_stuck(self, after: float) -> bool:
        """Return whether the thread, or work that it has started elsewhere, is more than `after` seconds late."""
        return self.is_alive() and time.monotonic() > min(self.back_by, self.work_done_by()) + self._slack + after


def expect_progress_within(within: float) -> None:
    """Announce that the calling thread will call this function again within `within` seconds; if it is much later,
    `/livez` reports a stuck thread. Does nothing outside a `MonitoredThread`.
    """
    thread = threading.current_thread()
    if isinstance(thread, MonitoredThread):
        thread.back_by = time.monotonic() + within


def expect_work_done_by(deadline: Callable[[], float]) -> None:
    """Name a function that returns, in any thread, the `time.monotonic()` by which the work that the calling thread has
    started elsewhere will end. If that ends much later, `/livez` reports the calling thread as stuck.
    """
    thread = threading.current_thread()
    if isinstance(thread, MonitoredThread):
        thread.work_done_by = deadline


def stuck_threads(after: float) -> list[str]:
    """Return the names of the threads that have overrun their announced time by more than `after` seconds."""
    return sorted(
        thread.name
        for thread in threading.enumerate()
        if isinstance(thread, MonitoredThread) and thread.is_stuck(after)
    )
