"""The part of a `Run` in which the handler's own code runs, and in which another thread can interrupt it."""

import asyncio
import math
import threading
import time
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from inspect import GEN_CREATED, getgeneratorstate, isasyncgen, isawaitable, iscoroutine, isgenerator
from typing import Any, Final

from sinks.base import Outcome, Retry
from sinks.local.event_loop import Wait
from sinks.local.interrupts import Interrupter
from sinks.local.message import JobFailure, Message
from sinks.local.programs import PROGRAMS, Programs
from sinks.local.queries import wait_for_asyncpg
from sinks.local.running import RUNNING, Interrupted, Running
from sinks.local.spans import TRACEPARENT, end_span, start_span
from sinks.local.tracing import TracedThread, this_thread

FINISH_S: Final = 1.0
"""The seconds that a stopped job gets to return if it may just have committed. An interrupt at that point would cause a
retry, which would repeat the committed work.
"""
LOST: Final = Retry("stopped: its lease was lost", counted=False)

_NO_RESULT: Final = object()


@dataclass(slots=True, eq=False)
class Execution(Running):
    """One call of a handler, in a thread, a task or a child process. It gets at most one interrupt, so that its cleanup
    can finish.
    """

    packages: Collection[str] = ()
    must_stop: bool = False
    """True once the handler is to be interrupted, even if it has not started yet."""
    stop_outcome: Outcome | None = None
    """The outcome if the handler now ends with an exception."""
    programs: Programs = field(default_factory=Programs)
    """The subprocesses and helper threads that the job has started, as far as they are known."""
    task: asyncio.Task[Any] | None = None
    """The task of an async handler; None before and after its run."""
    interrupter: Interrupter | None = None
    """Set once a synchronous handler has to stop, or an async handler that blocks its loop has to stop."""
    _lock: threading.Lock = field(default_factory=threading.Lock)
    _thread: TracedThread | None = None
    """The thread of a plain handler; None before and after its run."""
    _wake: Callable[[], None] | None = None
    _finish_by: float = math.inf

    def stop(self, outcome: Outcome | None, *, by_force: bool) -> None:
        """Make `should_stop` return True, and interrupt the job. A job that polls `should_stop` is interrupted only
        `by_force`. Call this repeatedly until the job has ended.

        Args:
            outcome: the new `stop_outcome`. With None, the job is not interrupted.
        """
        self.stop_outcome = outcome
        self.is_asked_to_stop = True
        if outcome is None:
            return
        if self.polls and not (by_force or self.must_stop):
            return
        with self._lock:
            if self.task is not None and not self.must_stop:
                self.task.get_loop().call_soon_threadsafe(self._cancel_task)
            self.must_stop = self.programs.is_ending = True
            if self._thread is not None and self._wake is not None and not self.is_interrupted:
                existing_interrupter = self.interrupter
                self.interrupter = interrupter = existing_interrupter or Interrupter(
                    self._thread, Execution.run.__code__, self._next_interrupt, self.packages
                )
                interrupter.advance()
                is_first_stop_before_commit = existing_interrupter is None and not interrupter.may_have_committed
                if is_first_stop_before_commit or not (interrupter.is_postponed or self._may_finish()):
                    self._wake()
        for helper in list(self.programs.threads.values()):
            if not helper.is_cleanup:
                helper.interrupter.advance()

    def unblock(self, thread: TracedThread, task: asyncio.Task[Any]) -> None:
        """Interrupt an async job that has to stop but blocks its event loop, which therefore cannot cancel the task."""
        with self._lock:
            if self.task is None or not self.must_stop:
                return
            if (base := getattr(task.get_coro(), "cr_frame", None)) is None:
                return
            if self.interrupter is None or self.interrupter.base is not base:
                self.interrupter = Interrupter(thread, base, partial(self._next_interrupt, task), self.packages)
            if not self.is_interrupted:
                self.interrupter.advance()

    def end_queries(self) -> bool:
        """Cancel all of the job's queries, even those of its cleanup. Return True while one still runs."""
        interrupters = [helper.interrupter for helper in list(self.programs.threads.values())]
        has_running_query = False
        for interrupter in (*interrupters, self.interrupter):
            if interrupter is not None and interrupter.advance(is_overdue=True):
                has_running_query = True
        return has_running_query

    def raise_if_due(self) -> None:
        """Raise `Interrupted` if the running handler has to stop. A signal handler calls this in the job's thread."""
        if self.must_stop and self._thread is not None and not (self.is_interrupted or self._may_finish()):
            raise Interrupted

    def run(self, handler: Callable[[Message], Any], wake: Callable[[], None], wait: Wait) -> BaseException | None:
        """Call a handler in this thread, and return its exception or None. The caller provides a new context.

        Args:
            wake: ends a blocking call of this thread, if it can. It is repeated until the job is interrupted.
            wait: runs the handler's result, if that is awaitable.
        """
        RUNNING.set(self)
        PROGRAMS.set(self.programs)
        if is_traced := TRACEPARENT in self.message.headers:
            start_span(self.message)
        result = _NO_RESULT
        self._wake = wake
        try:
            try:
                self._set_running_in(this_thread(), None)
                result = handler(self.message)
            finally:
                self._set_running_in(None, None)
            if result is not None and not isawaitable(result):
                _refuse_unstarted(result)
        except BaseException as error:  # noqa: BLE001 - sys.exit() in a job must not end the relay
            self._set_running_in(None, None)  # A signal may have interrupted the `_set_running_in` above.
            if result is _NO_RESULT or not isinstance(error, Interrupted):
                return self._missed_interrupt(Interrupted, error) or error
        if result is not None and isawaitable(result):
            return wait(self.run_async(lambda _: result))
        interrupt = self._missed_interrupt(Interrupted) if self.must_stop else None
        if is_traced and interrupt is None:  # The span of a failure ends after its hooks.
            end_span(self.message)
        return interrupt

    async def run_async(
        self, handler: Callable[[Message], Awaitable[Any]], task: asyncio.Task[Any] | None = None
    ) -> BaseException | None:
        """Await a handler in the current task, and return its exception or None. Passing `task` saves a look-up."""
        RUNNING.set(self)
        PROGRAMS.set(self.programs)
        if is_traced := TRACEPARENT in self.message.headers:
            start_span(self.message)
        try:
            try:
                self._set_running_in(None, task or asyncio.current_task())
                result = await handler(self.message)
            finally:
                self._set_running_in(None, None)
                if self.must_stop:
                    await wait_for_asyncpg()
            if result is not None:
                _refuse_unstarted(result)
        except BaseException as error:  # noqa: BLE001 - some exceptions would end the event loop
            return self._missed_interrupt(asyncio.CancelledError, error) or error
        interrupt = self._missed_interrupt(asyncio.CancelledError) if self.must_stop else None
        if is_traced and interrupt is None:
            end_span(self.message)
        return interrupt

    def _set_running_in(self, thread: TracedThread | None, task: asyncio.Task[Any] | None) -> None:
        """Record the thread or task that runs the handler. If both are None, the handler has ended."""
        with self._lock:
            if self.must_stop:
                if thread is not None or task is not None:
                    raise Interrupted
                if self.interrupter is not None:
                    self.interrupter.close()
            self._thread = thread
            self.task = task

    def _cancel_task(self) -> None:
        if self.task is not None and not self.is_interrupted:
            self.is_interrupted = True
            self.task.cancel()

    def _next_interrupt(self, task: asyncio.Task[Any] | None = None) -> BaseException | None:
        """Return the exception that interrupts the job's thread or `task`, or None if no interrupt is allowed now."""
        if self.is_interrupted or self._may_finish():
            return None
        self.is_interrupted = task is None or task is self.task
        return Interrupted() if task is None else asyncio.CancelledError()

    def _may_finish(self) -> bool:
        """Return whether the job is within its `FINISH_S` grace period. A cancel or a lost lease allows no grace."""
        if self.interrupter is None or not self.interrupter.may_have_committed or self._has_aborted_work():
            return False
        now = time.monotonic()
        self._finish_by = min(self._finish_by, now + FINISH_S)
        return now < self._finish_by and isinstance(self.stop_outcome, Retry) and self.stop_outcome != LOST

    def _has_aborted_work(self) -> bool:
        """Return whether the relay has aborted a query or a subprocess of the job."""
        has_failed_query = self.interrupter is not None and self.interrupter.queries.has_failed_query
        return has_failed_query or self.programs.has_signalled_any

    def _missed_interrupt(
        self, interrupt_class: type[BaseException], error: BaseException | None = None
    ) -> BaseException | None:
        """Return an interrupt if the relay aborted the job's query or subprocess, but no interrupt ended the job.

        Such a job's work is incomplete, so the interrupt replaces its return value or its `error`. For any other job,
        return None.
        """
        if self.interrupter is None or not self._has_aborted_work():
            return None
        if error is not None and self.is_interrupted:
            return None
        return interrupt_class().with_traceback(self.interrupter.traceback if error is None else error.__traceback__)


def _refuse_unstarted(result: object) -> None:
    """Raise `JobFailure` if a handler returned a coroutine or a generator that never ran."""
    if iscoroutine(result) and result.cr_frame is not None:
        result.close()
        raise JobFailure("the handler returned a coroutine, which never ran: an await is missing")
    is_generator = isgenerator(result) and getgeneratorstate(result) == GEN_CREATED and result.__name__ != "<genexpr>"
    if is_generator or isasyncgen(result):
        raise JobFailure("the handler returned a generator, which never ran: remove the yield")
