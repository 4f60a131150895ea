"""A pool of monitored daemon threads. The standard library's pool would delay the exit until its work has ended."""

from __future__ import annotations

import threading
from collections.abc import Callable
from queue import Empty, SimpleQueue

from relay.liveness import MonitoredThread, expect_progress_within

IDLE_S = 5.0
"""The seconds without work after which a thread ends."""


class ThreadPool:
    """Runs each function at once, in an idle thread or a new one. The arguments are those of `MonitoredThread`."""

    def __init__(self, name: str, slack: float) -> None:
        self._name = name
        self._slack = slack
        self._work: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._idle = threading.Semaphore(0)

    def run(self, work: Callable[[], None]) -> None:
        """Raises `RuntimeError` if no thread can be started."""
        if not self._idle.acquire(blocking=False):
            MonitoredThread(self._serve, self._name, self._slack).start()
        self._work.put(work)

    def _serve(self) -> None:
        while True:
            expect_progress_within(IDLE_S)
            try:
                self._work.get(timeout=IDLE_S)()
            except Empty:
                if self._idle.acquire(blocking=False):  # Otherwise work for this thread is on its way.
                    return
            else:
                self._idle.release()
