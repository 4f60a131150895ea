"""Distinguishes a stuck thread from a waiting thread, for `/livez`.

A thread calls `expect_progress_within` before each wait with a time limit: a statement, a send or a pause. So an outage
of the database or a broker never looks like a stuck thread, however long it lasts. A thread counts as stuck only if it
overruns its own limit, as in a deadlock, an endless loop, or a library that ignores its timeout.
"""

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
        """The deadline for the thread's next progress, as a `time.monotonic()` value."""
        self.work_done_by: Callable[[], float] = lambda: math.inf
        """A function that returns the deadline for the work that this thread has started elsewhere."""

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
    """Register a function that returns the deadline for work that the calling thread has started elsewhere.

    The deadline is a `time.monotonic()` value, and any thread may call the function. If the work runs far beyond the
    deadline, `/livez` reports the calling thread as stuck.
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
