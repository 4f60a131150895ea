"""The run of a handler in a child process, as the relay sees it."""

import math
import threading
import time
from collections.abc import Callable, Hashable
from contextlib import suppress
from functools import partial

from sinks import base
from sinks.contract.concurrency import Call
from sinks.local.message import JobFailure, Message, ProcessDied, TimedOut
from sinks.local.process import Abandon, ChildProcess, Stop, Work
from sinks.local.results import RunResult, no_handler, not_started
from sinks.local.runs import Report, Run, Runner
from sinks.local.tracebacks import describe_error, with_stack
from sinks.runtime.hosting.watcher import KILL_DELAY_S


class InChild(Run):
    """The run of a function in a child process. Each thread of the pool has a child, and replaces it after a stop."""

    def __init__(
        self, call: Call, runner: Runner, identity: Hashable, child_of_thread: Callable[[], ChildProcess]
    ) -> None:
        super().__init__(call, runner, identity)
        self._child_of_thread = child_of_thread
        self._child: ChildProcess | None = None
        """The child process, while it runs this job. The lock keeps a late stop from reaching the child's next job."""
        self._is_sent = self._is_abandoned = False
        self._lock = threading.Lock()
        self._last_stop: Stop | None = None

    def start(self) -> None:
        self._runner.threads.run(self._run, self.fail)

    def _run(self) -> Report:
        child = self._child_of_thread()
        try:
            child.prepare()  # The child's imports do not count against the job's timeout.
        except (base.SinkUnavailable, OSError) as error:
            return partial(self.end, not_started(error))
        kind = self.call.messages[0].kind
        if (limits := child.limits.handler(kind)) is None:
            return partial(self.end, no_handler(kind))
        if self._stop_outcome is not None:
            return partial(self.end, RunResult(self._stop_outcome))
        self._start_clock(limits)
        message = self._message()
        try:
            result = self._send(child, Work(message))
        except ProcessDied as error:
            result = self._handle_child_death(child, message, str(error))
        except Exception as error:  # noqa: BLE001 - such as a lack of memory for the message
            result = RunResult(base.Retry(describe_error(error)))
        if (self._last_stop is not None and self._last_stop.outcome is not None) or child.has_reached_job_limit:
            child.close()
        return partial(self.end, result)

    def _send(self, child: ChildProcess, work: Work) -> RunResult:
        self._child = child
        try:
            return child.run(work, partial(setattr, self, "_is_sent", work.failure is None))
        finally:
            with self._lock:
                self._child = None
                self._is_sent = False
                self._is_abandoned = False

    def _handle_child_death(self, child: ChildProcess, message: Message, reason: str) -> RunResult:
        """Return the result of a job whose child has died. A new child calls the hooks and applies `reject_on`."""
        options = self._runner.options
        stop_outcome = self._stop_outcome
        if isinstance(stop_outcome, base.Retry) and stop_outcome.counted:
            failure: JobFailure = with_stack(TimedOut(stop_outcome.reason), child.last_stack)
        elif stop_outcome is None:
            failure = ProcessDied(reason)
        else:
            return RunResult(stop_outcome)
        if options.on_error or self._limits.has_reject_on or (options.on_dead and message.is_last_attempt):
            with suppress(base.SinkUnavailable, ProcessDied, OSError):
                child.prepare()
                self._stopped_at = math.inf if stop_outcome is None else time.monotonic()
                return self._send(child, Work(message, failure))
        return self._runner.failures.conclude(failure, message)

    def _stop(self, outcome: base.Outcome | None, *, by_force: bool) -> None:
        stop = Stop(outcome, by_force)
        with self._lock:
            if self._child is not None and self._is_sent and stop != self._last_stop:
                self._last_stop = stop
                self._child.stop(stop)

    def end_queries(self) -> bool:
        with self._lock:
            if self._child is not None and self._is_sent and not self._is_abandoned:
                self._is_abandoned = True
                self._child.stop(Abandon())
            return self._is_abandoned

    def _on_cleanup_timeout(self) -> None:
        if not self.end_queries() or time.monotonic() >= self._cleanup_deadline() + KILL_DELAY_S:
            self.kill()

    def kill(self) -> None:
        with self._lock:
            if self._child is not None:
                self._child.kill()
