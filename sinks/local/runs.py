"""One run of a handler: as a task of the shared event loop, in a thread, or in a thread's child process.

A run ends in `Run.end`, and only when the handler has ended. Until then its message stays claimed, so neither it nor a
later message of its key can start anywhere. The watcher's thread stops a run in steps:

1. At once, `should_stop` returns True. A job that has never called it is interrupted, and its query is cancelled.
2. After half of `cleanup_timeout`, a job that does call it is interrupted too.
3. After `cleanup_timeout`, the queries of its cleanup are cancelled, and its processes are killed. A job that still
   runs is a *stuck job*, and gives up its slot.
"""

import math
import time
from abc import abstractmethod
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field, replace
from typing import Any, Final

from sinks import base
from sinks.basics.events import Events
from sinks.contract.concurrency import Call
from sinks.local.definition import JobBackoff, Limits
from sinks.local.execution import LOST
from sinks.local.frames import packages_of
from sinks.local.job_log import log_end
from sinks.local.message import Message
from sinks.local.options import LocalOptions
from sinks.local.results import DONE, Failures, RunResult, internal_error_result
from sinks.runtime.executors import ThreadPool
from sinks.runtime.hosting.watcher import WATCHER, Phase, Watched
from sinks.runtime.scheduling.jobs import CANCELLED

log = Events("sinks.local")

SHUT_DOWN: Final = base.Retry("stopped: the relay's grace period was over", counted=False)

Report = Callable[[], None]
"""A function that reports a run's end."""


@dataclass(slots=True)
class Runner:
    """The state that all runs of one sink instance share."""

    sink: str
    options: LocalOptions
    threads: ThreadPool
    failures: Failures
    stuck_jobs: dict[Run, None] = field(default_factory=dict)
    """The runs of stuck jobs, oldest first."""
    packages: frozenset[str] = field(init=False)

    def __post_init__(self) -> None:
        self.packages = packages_of(self.options)


class Run(Watched):
    """One job from the start of its call until it has an outcome: its time limit, its stop, and its log lines.

    Args:
        identity: the run's key in `WATCHER.runs`.
    """

    _limits = Limits()
    _started_at = _deadline = _stopped_at = math.inf
    _stop_outcome: base.Outcome | None = None

    def __init__(self, call: Call, runner: Runner, identity: Hashable) -> None:
        self.call = call
        self._runner = runner
        self._identity = identity

    @abstractmethod
    def start(self) -> None:
        """Start the handler without blocking. Raises `RuntimeError` if no thread can be started."""

    @abstractmethod
    def _stop(self, outcome: base.Outcome | None, *, by_force: bool) -> None:
        """Call `Execution.stop`, wherever the handler runs. This is repeated at each check."""

    def cancel(self) -> None:
        self._stop_outcome = CANCELLED

    def check(self, now: float, phase: Phase) -> None:
        if self._stop_outcome is None:
            stop_outcome = self._reason_to_stop(now, phase)
            if stop_outcome is not None:  # Storing None could undo another thread's `cancel`.
                self._stop_outcome = stop_outcome
        if self._stop_outcome is None:
            if phase is Phase.GRACE:
                self._stop(None, by_force=False)
            return
        self._stopped_at = min(self._stopped_at, now)
        cleanup_fraction = (now - self._stopped_at) / self._runner.options.cleanup_timeout
        try:
            self._stop(self._stop_outcome, by_force=cleanup_fraction >= 0.5 or phase is Phase.CLEANUP)
        finally:
            if cleanup_fraction >= 1:
                self._on_cleanup_timeout()

    def _reason_to_stop(self, now: float, phase: Phase) -> base.Outcome | None:
        if now >= self._deadline:
            return base.Retry(f"timed out after {self._timeout_s():g} s")
        if self.call.origin.cancellation.lost():
            return LOST
        return SHUT_DOWN if phase is Phase.CLEANUP else None

    @abstractmethod
    def _on_cleanup_timeout(self) -> None:
        """Handle a job that has exceeded `cleanup_timeout`. This is repeated at each check."""

    def stuck_location(self, after: float) -> tuple[str, int] | None:
        runner = self._runner
        return (f"jobs of sink {runner.sink}", runner.options.concurrency) if self in runner.stuck_jobs else None

    def _timeout_s(self) -> float:
        return self._limits.timeout_s or self._runner.options.timeout

    def _cleanup_deadline(self) -> float:
        return self._stopped_at + self._runner.options.cleanup_timeout

    def _start_clock(self, limits: Limits) -> None:
        self._started_at = time.monotonic()
        self._limits = limits
        self._deadline = self._started_at + self._timeout_s()

    def _message(self) -> Message:
        row = self.call.messages[0]
        origin = self.call.origin
        max_attempts = origin.own_max_attempts.get(row.id) or self._limits.max_attempts or origin.max_attempts
        return Message(row, row.attempts >= max_attempts)

    def end(self, result: RunResult) -> None:
        """Log the run's result, and report its outcome even if logging fails. Only the first outcome counts."""
        outcome = result.outcome
        runner = self._runner
        if WATCHER.runs.get(self._identity) is self:
            del WATCHER.runs[self._identity]
        try:
            if result is not DONE:
                if isinstance(outcome, base.Retry):
                    outcome = self._with_job_limits(outcome)
                if result.traceback is not None:
                    fields = {**self._log_fields(), "attempt": self.call.messages[0].attempts}
                    log.warning("job failed", code="handler_failed", **fields, exception=result.traceback)
            if runner.options.log_jobs and self._started_at < math.inf:
                seconds = time.monotonic() - self._started_at
                message = self._message()
                log_end(outcome, seconds, message.is_last_attempt, **self._log_fields(), attempt=message.attempts)
        finally:
            runner.stuck_jobs.pop(self, None)
            self.call.end([outcome])

    def _with_job_limits(self, retry: base.Retry) -> base.Retry:
        if retry.counted and self._limits.backoff is not None:
            delay_s = JobBackoff(*self._limits.backoff).delay_s(self.call.messages[0].attempts)
            retry = replace(retry, after=max(delay_s, retry.after), has_own_backoff=True)
        return replace(retry, max_attempts=self._limits.max_attempts)

    def fail(self, error: BaseException) -> None:
        """End the run after an exception outside the handler. Every step of a run reports such errors here."""
        self.end(internal_error_result(error))

    def _log_fields(self) -> dict[str, Any]:
        row = self.call.messages[0]
        return {"sink": self._runner.sink, "kind": row.kind, "id": row.id, "message_id": str(row.message_id)}
