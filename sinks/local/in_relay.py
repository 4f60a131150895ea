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

from sinks import base
from sinks.concurrency import Call
from sinks.events import Events
from sinks.hosting.watcher import WATCHER, Phase
from sinks.local.endings import DONE, Failures
from sinks.local.event_loop import shared_loop, wait_on_shared_loop
from sinks.local.execution import Execution
from sinks.local.handlers import Handler
from sinks.local.programs import Programs
from sinks.local.running import Interrupted
from sinks.local.runs import Report, Run, Runner

log = Events("sinks.local")


class InRelay(Run):
    """A run in the relay's own process."""

    _execution: Execution | None = None
    """None until the job's turn: the garbage collector would scan the objects of all that wait for the loop."""

    def __init__(self, call: Call, runner: Runner, identity: Hashable, handler: Handler) -> None:
        super().__init__(call, runner, identity)
        self._start_clock(handler.limits)
        self._handler = handler.run

    def _new_execution(self) -> Execution:
        self._execution = execution = Execution(self._message())
        if self._stop_outcome is not None:
            execution.stop(self._stop_outcome, by_force=True)
        return execution

    def _stop(self, outcome: base.Outcome | None, *, by_force: bool) -> None:
        if self._execution is not None:
            self._execution.stop(outcome, by_force=by_force)

    def kill(self) -> None:
        if self._execution is not None:
            self._execution.programs.signal(signal.SIGKILL)

    def _overrun(self) -> None:
        if self not in (stuck := self._runner.stuck):
            self.kill()
            stuck[self] = None
            if WATCHER.runs.get(self._identity) is self:
                log.warning("job does not stop, and keeps its message", code="handler_stuck", **self._log_fields())
            else:  # It has ended this moment.
                stuck.pop(self, None)
        # Further stuck jobs keep their slots, so that threads have a bound. `/livez` fails then.
        if self in list(stuck)[: self._runner.options.concurrency]:
            self.call.release_slot()

    def _conclude(self, execution: Execution, error: BaseException | None, failures: Failures) -> Report:
        """Wait for the programs of an interrupted job, and call the hooks. Both may block."""
        if execution.must_stop:
            execution.programs.end(self._cleanup_deadline())
        ending = DONE if error is None else failures.conclude(error, execution.message, execution.stop_outcome)
        return partial(self.end, ending)


class InThread(InRelay):
    """A plain function. It gets `Interrupted` as soon as it is back in Python code."""

    def start(self) -> None:
        # A new context, or the job would see the variables of the thread's last job.
        self._runner.threads.run(partial(Context().run, self._run), self.fail)

    def _run(self) -> Report:
        execution = self._new_execution()
        interrupt = partial(self._interrupt, threading.current_thread(), execution.programs)
        error = execution.run(self._handler, interrupt, wait_on_shared_loop)
        return self._conclude(execution, error, self._runner.failures)

    def _interrupt(self, thread: threading.Thread, programs: Programs) -> None:
        programs.add_of_thread(thread.native_id or 0, time.monotonic() - self._deadline + self._timeout_s())
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident or 0), ctypes.py_object(Interrupted))
        # A thread that waits for a program gets the exception when that has ended.
        programs.signal(signal.SIGTERM)

    def is_cleaning_up(self) -> bool:
        return self._execution is not None and self._execution.is_interrupted and super().is_cleaning_up()


class InTask(InRelay):
    """An async function. It needs a thread only for what may block after its end."""

    _blocked_since = math.inf
    _task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._events = shared_loop()
        self._events.call(self._create_task)

    def _create_task(self) -> None:
        # A new context, or the job would see the variables of the one whose end has started it.
        self._task = self._events.loop.create_task(self._run(), context=Context())

    async def _run(self) -> None:
        execution = self._new_execution()
        self._done(execution, await execution.run_async(self._handler, self._task))

    def check(self, now: float, phase: Phase) -> None:
        # Another job has cancelled all tasks, and this one before its first step, so it could not report its end.
        if (task := self._task) is not None and task.cancelled() and self._execution is None:
            self._events.call(partial(self._done, self._new_execution(), asyncio.CancelledError()))
        super().check(now, phase)

    def _done(self, execution: Execution, error: BaseException | None) -> None:
        self._task, failures = None, self._runner.failures
        if error is None and not execution.must_stop:
            self.end(DONE)
            return
        if execution.must_stop:
            execution.programs.signal(signal.SIGTERM)
        if execution.must_stop or failures.hooks:
            with suppress(RuntimeError):  # Without a thread, the hooks are left out.
                conclude = partial(copy_context().run, self._conclude, execution, error, failures)
                self._runner.threads.run(conclude, self.fail)
                return
        self._conclude(execution, error, failures._replace(hooks={}))()

    def _overrun(self) -> None:
        super()._overrun()
        if self._blocked_since == math.inf:
            self._blocked_since = time.monotonic()
            shared_loop().call(partial(setattr, self, "_blocked_since", math.inf))

    def stuck(self, after: float) -> tuple[str, int] | None:
        if self in self._runner.stuck and time.monotonic() > self._blocked_since + after:
            return "async handlers", 0
        return super().stuck(after)
