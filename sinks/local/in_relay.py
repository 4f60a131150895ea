"""Runs handlers in the relay's own process: a synchronous function in a thread, and an async function as a task."""

import asyncio
import signal
import threading
import time
from collections.abc import Hashable
from contextvars import Context, copy_context
from functools import partial

from sinks import base
from sinks.basics.events import Events
from sinks.contract.concurrency import Call
from sinks.local.event_loop import shared_loop, wait_on_shared_loop
from sinks.local.execution import Execution
from sinks.local.handlers import Handler
from sinks.local.leftovers import free_leftovers
from sinks.local.loop_watch import Block
from sinks.local.programs import Programs
from sinks.local.results import DONE, Failures
from sinks.local.runs import Report, Run, Runner
from sinks.local.tracing import this_thread
from sinks.runtime.executors import Work
from sinks.runtime.hosting.watcher import WATCHER, Phase

log = Events("sinks.local")


class InRelay(Run):
    """The base class of `InThread` and `InTask`, which both stop their job through an `Execution`."""

    _execution: Execution | None = None
    """None until the handler starts. Building it earlier would give the garbage collector more objects to scan."""

    def __init__(self, call: Call, runner: Runner, identity: Hashable, handler: Handler) -> None:
        super().__init__(call, runner, identity)
        self._start_clock(handler.limits)
        self._handler = handler.run

    def _new_execution(self) -> Execution:
        self._execution = execution = Execution(self._message(), packages=self._runner.packages)
        if self._stop_outcome is not None:
            execution.stop(self._stop_outcome, by_force=True)
        return execution

    def check(self, now: float, phase: Phase) -> None:
        block = shared_loop().watch.detect_block(now) if self._is_on_loop() else None
        execution = self._execution
        is_culprit = block is not None and execution is not None and block.culprit is execution
        if block is not None and not is_culprit:
            # The time for which another job blocks the loop does not count towards this job's timeout.
            self._deadline = min(self._deadline + block.lost_s, now + self._timeout_s())
        super().check(now, phase)
        if is_culprit and execution is not None and block is not None and block.task is not None:
            execution.unblock(shared_loop().watch.thread, block.task)

    def _is_on_loop(self) -> bool:
        return self._execution is not None and self._execution.task is not None

    def stuck_location(self, after: float) -> tuple[str, int] | None:
        block = shared_loop().watch.block if self._is_on_loop() else None
        is_blocked = block is not None and time.monotonic() > block.since + after
        if is_blocked and (self in self._runner.stuck_jobs or not _will_time_out(block)):
            return "async handlers", 0
        return super().stuck_location(after)

    def end_queries(self) -> bool:
        return self._execution is not None and self._execution.end_queries()

    def _stop(self, outcome: base.Outcome | None, *, by_force: bool) -> None:
        if self._execution is not None:
            self._execution.stop(outcome, by_force=by_force)

    def kill(self) -> None:
        if self._execution is not None:
            self._execution.programs.signal(signal.SIGKILL)

    def _on_cleanup_timeout(self) -> None:
        if self not in (stuck_jobs := self._runner.stuck_jobs):
            self.kill()
            stuck_jobs[self] = None
            if WATCHER.runs.get(self._identity) is self:
                log.warning("job does not stop, and keeps its message", code="handler_stuck", **self._log_fields())
            else:  # The job has ended just now.
                stuck_jobs.pop(self, None)
        # At most `concurrency` stuck jobs release their slots, which bounds the number of threads. If more jobs are
        # stuck, `/livez` fails.
        if self in list(stuck_jobs)[: self._runner.options.concurrency]:
            self.call.release_slot()
        self.end_queries()

    def _conclude(self, execution: Execution, error: BaseException | None, failures: Failures) -> Report:
        """Wait for the subprocesses of an interrupted job, and call the hooks. Both steps may block."""
        if execution.must_stop:
            execution.programs.end(self._cleanup_deadline())
        result = DONE if error is None else failures.conclude(error, execution.message, execution.stop_outcome)
        return partial(self.end, result)

    def _conclude_in_pool(self, work: Work, execution: Execution, error: BaseException | None) -> None:
        """Conclude the run by calling `work` in a pool thread. If no thread can be started, skip the hooks."""
        try:
            self._runner.threads.run(partial(copy_context().run, work), self.fail)
        except RuntimeError:
            self._conclude(execution, error, self._runner.failures._replace(hooks={}))()


def _will_time_out(block: Block | None) -> bool:
    """Return whether a running job has blocked the loop, and not a callback or a task that a job has left behind."""
    return block is not None and isinstance(block.culprit, Execution) and block.culprit.task is not None


class InThread(InRelay):
    """The run of a synchronous function in a pool thread. A stop raises `Interrupted` at the next safe point.

    The thread of a stopped job then ends, because its thread-local state may be half changed.
    """

    def start(self) -> None:
        # Use a new context, so that the job does not see the context variables of the thread's previous job.
        self._runner.threads.run(partial(Context().run, self._run), self.fail)

    def _run(self) -> Report:
        execution = self._new_execution()
        wake = partial(self._wake, this_thread().native_id, execution.programs)
        error = execution.run(self._handler, wake, wait_on_shared_loop)
        if execution.interrupter is None:
            return self._conclude(execution, error, self._runner.failures)
        self._runner.threads.retire()
        execution.interrupter = None  # The interrupter would keep the job's frames alive.
        if error is not None:
            wake()  # The job may have started a subprocess since the last check.
        self._conclude_in_pool(
            partial(self._conclude_after_join, threading.current_thread(), execution, error), execution, error
        )
        return lambda: None

    def _conclude_after_join(
        self, retired_thread: threading.Thread, execution: Execution, error: BaseException | None
    ) -> Report:
        """Conclude the run of a stopped job, after its thread has ended."""
        free_leftovers(retired_thread, error)
        return self._conclude(execution, error, self._runner.failures)

    def _wake(self, native_id: int, programs: Programs) -> None:
        """Terminate the job's subprocesses, because a thread cannot be interrupted while it waits for a subprocess."""
        programs.add_started_by_thread(native_id, self._deadline - self._timeout_s())
        programs.signal(signal.SIGTERM)


class InTask(InRelay):
    """The run of an async function on the shared loop. Only its hooks and its cleanup need a thread."""

    _task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._event_loop = shared_loop()
        self._event_loop.call(self._create_task)

    def _create_task(self) -> None:
        # The end of one job can start the next, so use a new context to avoid inheriting its context variables.
        try:
            self._task = self._event_loop.loop.create_task(self._run(), context=Context())
        except BaseException as error:  # noqa: BLE001 - an application may have set the loop's task factory
            self.fail(error)

    async def _run(self) -> None:
        try:
            execution = self._new_execution()
            self._done(execution, await execution.run_async(self._handler, self._task))
        except BaseException as error:  # noqa: BLE001 - nobody awaits this task
            self.fail(error)

    def check(self, now: float, phase: Phase) -> None:
        # If another job cancels all tasks, a task that has not begun never runs, and cannot report its own end.
        task = self._task
        if task is not None and task.cancelled() and self._execution is None:
            self._event_loop.call(partial(self._done, self._new_execution(), asyncio.CancelledError()))
        super().check(now, phase)

    def _done(self, execution: Execution, error: BaseException | None) -> None:
        self._task = None
        if error is None and not execution.must_stop:
            self.end(DONE)
            return
        failures = self._runner.failures
        if execution.must_stop:
            execution.programs.signal(signal.SIGTERM)
        if execution.must_stop or failures.hooks:
            self._conclude_in_pool(partial(self._conclude, execution, error, failures), execution, error)
        else:
            self._conclude(execution, error, failures)()

    def _is_on_loop(self) -> bool:
        return self._execution is None or super()._is_on_loop()
