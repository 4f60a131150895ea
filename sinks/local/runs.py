"""One run of a handler: as a task of the shared event loop, in a thread, or in a thread's child process.

Whoever takes a run from the watchdog reports its end. That is the run itself, unless its time is up. So an interrupt
never reaches a thread while that is inside the scheduler.
"""

from __future__ import annotations

import asyncio
import ctypes
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Any, Final, TypeVar, cast

from sinks.base import DELIVERED, Defer, Outcome, Retry, SinkUnavailable
from sinks.concurrency import Call
from sinks.executors import EventLoop, ThreadPool, Watchdog
from sinks.local.handlers import Handler, OnTraceback, call, describe_error, log, outcome_of, run_async
from sinks.local.process import InProcess

INTERRUPT_GRACE_S: Final = 2.0
"""Seconds that a handler gets to end after it was interrupted."""

T = TypeVar("T")


class TimeIsUp(BaseException):
    """Raised inside a handler that has run for too long. A `finally` block runs; `except Exception` does not see it."""


class Run(ABC):
    """The run of a call's one message.

    Args:
        threads: the pool of the sink's handlers.
    """

    __slots__ = ("_call", "_interrupted_at", "_outcome", "_threads", "_watchdog")

    def __init__(self, job: Call, threads: ThreadPool, watchdog: Watchdog[Run]) -> None:
        self._call = job
        self._threads = threads
        self._watchdog = watchdog
        self._outcome: Outcome | None = None
        self._interrupted_at: float | None = None

    @abstractmethod
    def start(self) -> None:
        """Raises `RuntimeError` if no thread can be started."""

    @abstractmethod
    def _interrupt(self) -> None:
        """Make the handler end soon. Another thread calls this."""

    def expire(self, timed_out: Retry) -> bool:
        """Interrupt a run whose time is up. Return True, and end its call, once it has ended or has to be abandoned."""
        if self._outcome is None:
            if self._interrupted_at is None:
                self._interrupted_at = time.monotonic()
                self._interrupt()
            if time.monotonic() < self._interrupted_at + INTERRUPT_GRACE_S:
                return False
            text = "handler for kind %s does not end: its thread is left behind"
            log.warning(text, self._call.messages[0].kind, code="handler_stuck")
        self._call.end([DELIVERED if self._outcome == DELIVERED else timed_out])
        return True

    def _ended(self, outcome: Outcome) -> Callable[[], None] | None:
        """Return the function that reports the run's end, or None if the watchdog does that."""
        self._outcome = outcome
        return partial(self._call.end, [outcome]) if self._watchdog.release(self) else None


class InThread(Run):
    """A plain function. It gets `TimeIsUp` as soon as it is back in Python code."""

    __slots__ = ("_awaited", "_handler", "_on_traceback", "_thread")

    def __init__(
        self, job: Call, threads: ThreadPool, watchdog: Watchdog[Run], handler: Handler, on_traceback: OnTraceback
    ) -> None:
        super().__init__(job, threads, watchdog)
        self._handler = handler
        self._on_traceback = on_traceback
        self._awaited: Any = None

    def start(self) -> None:
        self._threads.run(self._run)

    def _run(self) -> Callable[[], None] | None:
        self._thread = threading.current_thread()
        try:
            self._watchdog.watch(self)
        except RuntimeError as error:
            return partial(self._call.end, [not_started(error)])
        with suppress(TimeIsUp):  # It may arrive after the handler has ended. The thread then ends too.
            return self._ended(call(self._handler, self._call.messages[0], self._wait, self._on_traceback))
        self._outcome = self._outcome or Retry("interrupted")
        return None

    def _wait(self, coroutine: Coroutine[Any, Any, BaseException | None]) -> BaseException | None:
        self._awaited = asyncio.run_coroutine_threadsafe(coroutine, shared_loop().loop)
        try:
            return self._awaited.result()  # type: ignore[no-any-return]
        finally:
            self._awaited = None

    def _interrupt(self) -> None:
        if (awaited := self._awaited) is not None:
            awaited.cancel()
        elif self._thread.is_alive():
            ctypes.pythonapi.PyThreadState_SetAsyncExc(
                ctypes.c_ulong(self._thread.ident or 0), ctypes.py_object(TimeIsUp)
            )


class InTask(Run):
    """An async function. It needs a thread only for `on_error`, which may block."""

    __slots__ = ("_handler", "_on_traceback", "_task")

    def __init__(
        self, job: Call, threads: ThreadPool, watchdog: Watchdog[Run], handler: Handler, on_traceback: OnTraceback
    ) -> None:
        super().__init__(job, threads, watchdog)
        self._handler = handler
        self._on_traceback = on_traceback
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        loop = shared_loop()
        self._watchdog.watch(self)
        loop.call(self._begin)

    def _begin(self) -> None:
        if self._interrupted_at is None:
            # A new context, or the job would see the variables of the one whose end has started it.
            self._task = asyncio.get_running_loop().create_task(self._run(), context=Context())
            self._task.add_done_callback(self._cancelled_early)

    async def _run(self) -> None:
        cast("asyncio.Task[None]", self._task).remove_done_callback(self._cancelled_early)
        self._done(await run_async(self._handler, self._call.messages[0]))

    def _cancelled_early(self, _task: asyncio.Task[None]) -> None:
        self._done(asyncio.CancelledError())

    def _done(self, error: BaseException | None) -> None:
        self._task = None
        if error is not None and self._handler.on_error is not None:
            with suppress(RuntimeError):  # Without a thread, the hook is left out.
                self._threads.run(partial(self._conclude, self._handler, error))
                return
        if report := self._conclude(self._handler._replace(on_error=None) if error else self._handler, error):
            report()

    def _conclude(self, handler: Handler, error: BaseException | None) -> Callable[[], None] | None:
        return self._ended(outcome_of(error, handler, self._call.messages[0], _wait_on_loop, self._on_traceback))

    def _interrupt(self) -> None:
        if (task := self._task) is not None:
            shared_loop().call(task.cancel)


class InChild(Run):
    """Any function, in the child process of a pool's thread. An interrupt kills that process."""

    __slots__ = ("_child", "_child_of_thread", "_name")

    def __init__(
        self,
        job: Call,
        threads: ThreadPool,
        watchdog: Watchdog[Run],
        name: str,
        child_of_thread: Callable[[], InProcess],
    ) -> None:
        super().__init__(job, threads, watchdog)
        self._name = name
        self._child_of_thread = child_of_thread

    def start(self) -> None:
        self._threads.run(self._run)

    def _run(self) -> Callable[[], None] | None:
        try:
            self._child = self._child_of_thread()
            self._child.prepare()  # Its imports do not count against the time limit.
            self._watchdog.watch(self)
        except (SinkUnavailable, RuntimeError, OSError) as error:
            return partial(self._call.end, [not_started(error)])
        try:
            outcome = self._child.run(self._name, self._call.messages[0])
        except SinkUnavailable as error:
            outcome = not_started(error)
        except Exception as error:  # noqa: BLE001 - such as a lack of memory for the message
            outcome = Retry(describe_error(error))
        return self._ended(outcome)

    def _interrupt(self) -> None:
        self._child.interrupt()


def not_started(error: Exception) -> Defer:
    """Return the outcome of a job for which there is no thread or process."""
    return Defer(error.reason if isinstance(error, SinkUnavailable) else f"not started: {error}")


def run_to_completion(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T]) -> T:
    """Run `work` on `loop` in this thread, and return its result.

    If another task stops the loop, as by `sys.exit()`, log that and run the loop again.
    """
    task = loop.create_task(work)
    while not task.done():
        try:
            loop.run_until_complete(task)
        except BaseException as error:
            if task.done():
                raise
            _log_loop_restart(error)
    return task.result()


_loop: EventLoop | None = None
_loop_lock = threading.Lock()


def shared_loop() -> EventLoop:
    """Return the process's one event loop for async handlers, so that the connections they share belong to one loop."""
    global _loop  # noqa: PLW0603
    if _loop is None or _loop.loop.is_closed():
        with _loop_lock:
            if _loop is None or _loop.loop.is_closed():
                _loop = EventLoop("async handlers", _log_loop_restart)
    return _loop


def _wait_on_loop(coroutine: Coroutine[Any, Any, T]) -> T:
    return asyncio.run_coroutine_threadsafe(coroutine, shared_loop().loop).result()


def _log_loop_restart(error: BaseException) -> None:
    text = "a task of a handler ended the event loop with %s: it runs again"
    log.warning(text, type(error).__name__, code="event_loop_restarted")
