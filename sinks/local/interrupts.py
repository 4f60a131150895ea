"""Stops the work of one thread, by cancelling its query and making it raise an exception at a safe point.

The thread raises the exception itself, at one of the `SafePoints` in the application's code. Library code is
interrupted only if it does not return. Nothing is interrupted inside a finalizer, or inside code with shared state,
such as `logging` or a connection pool.
"""

import math
import sys
import threading
import time
from collections.abc import Callable, Collection
from types import CodeType, FrameType, TracebackType
from typing import Final

from sinks.local.frames import (
    is_application,
    is_cleaning_up,
    is_finalizing,
    is_relay_frame,
    may_commit,
    uses_shared_state,
)
from sinks.local.queries import Canceller, query_of
from sinks.local.safe_points import safe_points_of
from sinks.local.tracing import IS_TESTED, TracedThread, stack_from, stacks

PATIENCE_S: Final = 0.25
"""The seconds to wait before interrupting a library's loop, or cleanup that began before the stop."""
PATIENCE_CALLS: Final = 10_000
"""A library that recurses without a loop is interrupted after this many calls."""


class Interrupter:
    """Stops a thread's *work*, which is everything called from `base`. `base` is a frame or a code object.

    Args:
        error: returns the exception to raise, or None if the job must not be interrupted now. If this argument is
            omitted, only queries are cancelled.
    """

    def __init__(
        self,
        thread: TracedThread,
        base: FrameType | CodeType,
        error: Callable[[], BaseException | None] | None = None,
        packages: Collection[str] = (),
    ) -> None:
        self._thread = thread
        self.base = base
        self._make_interrupt = error
        self._packages = packages
        self.queries = Canceller()
        self.may_have_committed = False
        """True if the thread was in a commit at the stop, or has left a `with` block since, without an exception."""
        self.is_postponed = False
        """True if the last `advance` found the thread in a query, or in cleanup that must not be disturbed."""
        self.traceback: TracebackType | None = None
        """The stack of the work at the first `advance`."""
        self._is_closed = not IS_TESTED
        self._is_overdue = self._began_in_cleanup = False
        self._first_seen: dict[FrameType, float] = {}
        """The frames of the latest stack, each with the `time.monotonic()` at which it was first seen."""
        self._cleanup_since = self._waits_since = math.inf
        self._library_calls = 0
        self._lock = threading.Lock()

    def advance(self, *, is_overdue: bool = False) -> bool:
        """Watch the thread's frames and cancel its query. Return whether a query is running. Call this repeatedly.

        Args:
            is_overdue: True if the time to clean up is over.
        """
        with self._lock:
            if self._is_closed:
                return False
            stack = self.stack()
            if not stack:
                return False
            now = time.monotonic()
            in_cleanup = is_cleaning_up(stack)
            self._is_overdue |= is_overdue
            is_first = not self._first_seen
            if is_first:
                if is_cleaning_up(list(filter(is_relay_frame, stack))):  # The handler may have ended in time.
                    return False
                self._began_in_cleanup = in_cleanup
                self._note_commit(stack)
                for frame in stack:
                    self.traceback = TracebackType(self.traceback, frame, frame.f_lasti, frame.f_lineno or 0)
            self._first_seen = {frame: self._first_seen.get(frame, now) for frame in stack}
            may_interrupt = self._may_interrupt(in_cleanup=in_cleanup)
            query = query_of(stack)
            if self._make_interrupt is not None or query is not None:
                self._thread.watch([frame for frame in stack if not is_relay_frame(frame)], self._step)
            if is_first:  # The thread has run unwatched since its stack was read, and may have begun to commit.
                self._note_commit(self.stack())
            if query is not None and (may_interrupt or is_overdue):
                self.queries.cancel(query, self.stack)
            self.is_postponed = query is not None or not may_interrupt
            # Read the clock again, because the thread could not stop at a safe point until it was watched.
            now = time.monotonic()
            self._waits_since = now if self.is_postponed else min(self._waits_since, now)
            return query is not None

    def close(self) -> None:
        """Leave the thread alone from now on. The thread calls this before it does other work."""
        with self._lock:
            self._is_closed = True
            if self._first_seen:
                self._thread.unwatch(self._step)
                self._first_seen = {}

    def waited_s(self) -> float:
        """Return the seconds since the first `advance`, or since the interrupt was last postponed."""
        return max(0.0, time.monotonic() - self._waits_since)

    def stack(self) -> list[FrameType]:
        """Return the frames of the work, or an empty list if the thread is outside `base`."""
        return self._above_base(stacks(self._thread.ident).get(self._thread.ident, []))

    def _above_base(self, stack: list[FrameType]) -> list[FrameType]:
        for depth, frame in enumerate(stack):
            if frame is self.base or frame.f_code is self.base:
                return stack[: depth + 1]
        return []

    def _note_commit(self, stack: list[FrameType]) -> None:
        if any(may_commit(frame, frame.f_lasti, self._packages) for frame in stack):
            self.may_have_committed = True

    def _may_interrupt(self, *, in_cleanup: bool) -> bool:
        """Return whether to interrupt now. Cleanup that began after the stop gets its full time."""
        if not in_cleanup:
            self._cleanup_since = math.inf
            self._began_in_cleanup = False
            return True
        now = time.monotonic()
        self._cleanup_since = min(self._cleanup_since, now)
        return (self._began_in_cleanup or self._is_overdue) and now >= self._cleanup_since + PATIENCE_S

    def _step(self, frame: FrameType, offset: int) -> None:
        self.queries.step(frame, offset)
        is_call = offset in safe_points_of(frame.f_code).calls
        if is_call and sys.exception() is None and may_commit(frame, offset, self._packages):
            self.may_have_committed = True
        if self._make_interrupt is None or not self._is_safe(frame, offset):
            return
        if (error := self._make_interrupt()) is not None:
            self._make_interrupt = None
            self._thread.unwatch(self._step)
            raise error

    def _is_safe(self, frame: FrameType, offset: int) -> bool:
        points = safe_points_of(frame.f_code)
        if is_application(frame, self._packages):
            is_safe_point = offset in points.calls or offset in points.loops or offset in points.clauses
        elif offset in points.loops:
            is_safe_point = time.monotonic() >= self._first_seen.get(frame, math.inf) + PATIENCE_S
        else:
            self._library_calls += 1
            is_safe_point = offset in points.calls and self._library_calls > PATIENCE_CALLS
        if not is_safe_point:
            return False
        stack = self._above_base(stack_from(frame))
        if not stack:
            return False
        if uses_shared_state(stack):
            self._library_calls = 0
            return False
        # At an `except` clause, check the instruction in the `try` block that raised the exception.
        traceback = sys.exc_info()[2] if offset in points.clauses else None
        in_cleanup = is_cleaning_up(stack, traceback.tb_lasti if traceback else offset)
        # Cleanup is interrupted only in a loop, so that it can release its resources.
        if not self._may_interrupt(in_cleanup=in_cleanup) or (in_cleanup and offset not in points.loops):
            return False
        return not is_finalizing(stack)
