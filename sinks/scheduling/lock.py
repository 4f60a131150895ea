"""A lock that the threads of quick jobs take for each job."""

from __future__ import annotations

import threading
import time


class PollingLock:
    """A lock for short sections. A thread that finds it taken sleeps for a millisecond, and tries again.

    A thread that blocks on a `threading.Lock` gets it while it still waits for the interpreter's lock. The running
    thread then blocks at its next job, and so on. With that convoy, an empty job takes half as much time again.
    """

    __slots__ = ("_lock",)

    def __init__(self) -> None:
        self._lock = threading.Lock()

    def __enter__(self) -> None:
        while not self._lock.acquire(False):
            time.sleep(0.001)

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        self._lock.release()
