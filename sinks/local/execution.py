"""One call of a handler, which another thread can interrupt. Threads, tasks and child processes all use it."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from inspect import GEN_CREATED, getgeneratorstate, isasyncgen, isawaitable, iscoroutine, isgenerator
from typing import Any, Final

from sinks.base import Outcome
from sinks.local.event_loop import Wait
from sinks.local.message import JobFailure, Message
from sinks.local.programs import PROGRAMS, Programs
from sinks.local.running import RUNNING, Interrupted, Running

_NOTHING: Final = object()


@dataclass(slots=True, eq=False)
class Execution(Running):
    """The call of a handler for one message. It gets at most one interrupt, so that its cleanup runs undisturbed."""

    must_stop: bool = False
    """True once the interrupt is sent, or waits for the handler's start."""
    stop_outcome: Outcome | None = None
    """The outcome if the handler now ends with an exception."""
    programs: Programs = field(default_factory=Programs)
    """The programs that the job has started, as far as they are known."""
    _lock: threading.Lock = field(default_factory=threading.Lock)
    _interrupt: Callable[[], object] | None = None
    """Interrupts the handler where it runs now; None while it does not."""

    def stop(self, outcome: Outcome | None, *, by_force: bool) -> None:
        """Tell the job to stop, and interrupt it. A job that polls `should_stop` is only interrupted `by_force`.

        Args:
            outcome: the new `stop_outcome`. With None the job is only told.
        """
        self.stop_outcome, self.is_asked_to_stop = outcome, True
        if outcome is not None and (by_force or not self.polls) and not self.must_stop:
            with self._lock:
                self.must_stop = True
                if self._interrupt is not None:
                    self._interrupt()

    def raise_if_due(self) -> None:
        """Raise `Interrupted` if the handler runs and has to stop. It is for a signal handler in the job's thread."""
        if self.must_stop and self._interrupt is not None and not self.is_interrupted:
            raise Interrupted

    def run(self, handler: Callable[[Message], Any], interrupt: Callable[[], None], wait: Wait) -> BaseException | None:
        """Call a handler in this thread, and return its exception or None. The caller provides a new context.

        Args:
            interrupt: makes this thread raise `Interrupted`.
            wait: runs the handler's result, if that is awaitable.
        """
        RUNNING.set(self)
        result = _NOTHING
        try:
            try:
                self._arm(interrupt)
                result = handler(self.message)
            finally:
                self._arm(None)
                # An interrupt that was sent until now arrives at the next call of a function, which is this one.
                self.raise_if_due()
            if result is not None and not isawaitable(result):
                _refuse_unstarted(result)
        except BaseException as error:  # noqa: BLE001 - sys.exit() in a job must not end the relay
            self._interrupt = None
            if result is _NOTHING or not isinstance(error, Interrupted):
                return error
        return wait(self.run_async(lambda _: result)) if result is not None and isawaitable(result) else None

    async def run_async(
        self, handler: Callable[[Message], Awaitable[Any]], task: asyncio.Task[Any] | None = None
    ) -> BaseException | None:
        """Await a handler in the current task, and return its exception or None. A known `task` saves its look-up."""
        RUNNING.set(self)
        PROGRAMS.set(self.programs)
        try:
            self._arm(partial(_cancel, task or asyncio.current_task()))
            if (result := await handler(self.message)) is not None:
                _refuse_unstarted(result)
        except BaseException as error:  # noqa: BLE001 - some exceptions would end the event loop
            return error
        finally:
            self._interrupt = None
        return None

    def _arm(self, interrupt: Callable[[], object] | None) -> None:
        with self._lock:
            if interrupt is not None and self.must_stop:
                raise Interrupted
            self._interrupt = interrupt


def _cancel(task: asyncio.Task[Any] | None) -> None:
    if task is not None:
        task.get_loop().call_soon_threadsafe(task.cancel)


def _refuse_unstarted(result: object) -> None:
    """Raise `JobFailure` if a handler has returned its work instead of doing it."""
    if iscoroutine(result) and result.cr_frame is not None:
        result.close()
        raise JobFailure("the handler returned a coroutine, which never ran: an await is missing")
    is_generator = isgenerator(result) and getgeneratorstate(result) == GEN_CREATED and result.__name__ != "<genexpr>"
    if is_generator or isasyncgen(result):
        raise JobFailure("the handler returned a generator, which never ran: remove the yield")
