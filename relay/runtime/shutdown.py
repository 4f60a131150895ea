"""The shutdown signal, which interrupts every wait in the process. It has two stages: graceful stop, and abort."""

import math
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress

from relay.runtime.liveness import MonitoredThread, expect_progress_within
from relay.runtime.log import log
from relay.runtime.outage_retries import Stopped, retrying


class Shutdown:
    """The shutdown signal of the process, or of a group of its threads (`child`)."""

    def __init__(self) -> None:
        self._children: weakref.WeakSet[Shutdown] = weakref.WeakSet()
        self._graceful = threading.Event()
        self._abort = threading.Event()

    def child(self) -> Shutdown:
        """Return a new signal that stops or aborts when this one does. Stopping the child leaves this one alone."""
        child = Shutdown()
        self._children.add(child)
        if self.is_set():
            child.stop()
        return child

    def stop(self) -> None:
        """Begin the graceful stop: workers claim nothing more, and finish their current claims."""
        self._graceful.set()
        for child in list(self._children):
            child.stop()

    def abort(self) -> None:
        """Begin the second stage: heartbeats and retries of settles end, so current claims may stay unfinished."""
        self._graceful.set()
        self._abort.set()
        for child in list(self._children):
            child.abort()

    def is_set(self) -> bool:
        """Return whether the graceful stop or the abort has begun."""
        return self._graceful.is_set()

    def wait(self, seconds: float | None = None) -> bool:
        """Wait up to `seconds` for the graceful stop. Return True if it has begun."""
        expect_progress_within(math.inf if seconds is None else seconds)
        return self._graceful.wait(seconds)

    def wait_for_abort(self, seconds: float | None = None) -> bool:
        """Wait up to `seconds` for the abort. Return True if it has come."""
        expect_progress_within(math.inf if seconds is None else seconds)
        return self._abort.wait(seconds)

    def thread(self, name: str, run: Callable[[], None], slack: float = 0.0) -> MonitoredThread:
        """Return an unstarted thread that calls `run`, and calls it again after any exception.

        An unexpected error, such as a lack of file descriptors, must not end a thread for good: without heartbeats or
        maintenance the process would look alive and deliver nothing. `slack` is that of `MonitoredThread`.
        """

        def failed(error: BaseException, _attempt: int) -> None:
            log.error("thread failed and restarts", code="thread_failed", thread=name, exc_info=error)

        def guarded() -> None:
            with suppress(Stopped):
                retrying(Exception, base=0.5, cap=30.0, wait=self.wait_for_abort, failed=failed)(run)

        return MonitoredThread(guarded, name, slack)
