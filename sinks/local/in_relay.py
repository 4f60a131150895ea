"""The runs in the relay's own process: a plain function in a thread, and an async function as a task."""

from __future__ import annotations

import asyncio
import ctypes
import math
import signal
import threading
import time
from collections.abc import Hashable
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import cast

from sinks import base
from sinks.concurrency import Call
from sinks.events import Events
from sinks.hosting.watcher import WATCHER
from sinks.local.endings import DONE, Failures
from sinks.local.event_loop import shared_loop, wait_on_shared_loop
from sinks.local.execution import Execution
from sinks.local.handlers import Handler
from sinks.local.running import Interrupted
from sinks.local.runs import Report, Run, Runner

log = Events("sinks.local")


class InRelay(Run):
    """A run in the relay's own process."""

    __slots__ = ("_execution", "_handler")

    def __init__(self, call: Call, runner: Runner, identity: Hashable, handler: Handler) -> None:
        super().__init__(call, runner, identity)
        self._handler = handler.run
        self._execution = Execution(self._begin(handler.limits))

    def _stop(self, outcome: base.Outcome | None, *, by_force: bool) -> None:
        self._execution.stop(outcome, by_force=by_force)

    def kill(self) -> None:
        self._execution.programs.signal(signal.SIGKILL)

    def _overrun(self) -> None:
        if self not in (stuck := self._runner.stuck):
            self.kill()
            stuck.add(self)
            if WATCHER.runs.get(self._identity) is self:
                log.warning("job does not stop, and keeps its message", code="handler_stuck", **self._log_fields())
            else:  # It has ended this moment.
                stuck.discard(self)

    def _conclude(self, error: BaseException | None, failures: Failures) -> Report:
        """Wait for the programs of an interrupted job, and call the hooks. Both may block."""
        execution = self._execution
        if execution.must_stop:
            execution.programs.end(self._cleanup_deadline())
        ending = DONE if error is None else failures.conclude(error, execution.message, execution.stop_outcome)
        return partial(self.end, ending)


class InThread(InRelay):
    """A plain function. It gets `Interrupted` as soon as it is back in Python code."""

    __slots__ = ()

    def start(self) -> None:
        # A new context, or the job would see the variables of the thread's last job.
        self._runner.threads.run(partial(Context().run, self._run))

    def _run(self) -> Report:
        interrupt = partial(self._interrupt, threading.current_thread())
        return self._conclude(self._execution.run(self._handler, interrupt, wait_on_shared_loop), self._runner.failures)

    def _interrupt(self, thread: threading.Thread) -> None:
        programs = self._execution.programs
        programs.add_of_thread(thread.native_id or 0, time.monotonic() - self._deadline + self._timeout_s())
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident or 0), ctypes.py_object(Interrupted))
        # A thread that waits for a program gets the exception when that has ended.
        programs.signal(signal.SIGTERM)

    def is_cleaning_up(self) -> bool:
        return self._execution.is_interrupted and super().is_cleaning_up()


class InTask(InRelay):
    """An async function. It needs a thread only for what may block after its end."""

    __slots__ = ("_blocked_since", "_task")

    def start(self) -> None:
        self._blocked_since = math.inf
        shared_loop().call(self._create_task)

    def _create_task(self) -> None:
        # A new context, or the job would see the variables of the one whose end has started it.
        self._task: asyncio.Task[None] | None = asyncio.get_running_loop().create_task(self._run(), context=Context())
        self._task.add_done_callback(self._cancelled_early)

    async def _run(self) -> None:
        cast("asyncio.Task[None]", self._task).remove_done_callback(self._cancelled_early)
        self._done(await self._execution.run_async(self._handler))

    def _cancelled_early(self, _task: asyncio.Task[None]) -> None:
        self._done(asyncio.CancelledError())

    def _done(self, error: BaseException | None) -> None:
        self._task, failures, execution = None, self._runner.failures, self._execution
        if error is None and not execution.must_stop:
            self.end(DONE)
            return
        if execution.must_stop:
            execution.programs.signal(signal.SIGTERM)
        if execution.must_stop or failures.hooks:
            with suppress(RuntimeError):  # Without a thread, the hooks are left out.
                self._runner.threads.run(partial(copy_context().run, self._conclude, error, failures))
                return
        self._conclude(error, failures._replace(hooks={}))()

    def _overrun(self) -> None:
        super()._overrun()
        if self._blocked_since == math.inf:
            self._blocked_since = time.monotonic()
            shared_loop().call(partial(setattr, self, "_blocked_since", math.inf))

    def stuck(self, after: float) -> tuple[str, int] | None:
        if self in self._runner.stuck and time.monotonic() > self._blocked_since + after:
            return "async handlers", 0
        return super().stuck(after)
