"""The checks behind `/livez` and `/readyz`. Both read only the memory of the process, so neither can block."""

import threading
from collections.abc import Callable, Sequence
from typing import Final, Literal, NamedTuple

from relay.claims.outages.destinations import BY_KEY
from relay.process.context import Context
from relay.process.processes import ChildRelay
from relay.process.supervisor import STARTING, SinkState, Supervisor
from relay.runtime.liveness import stuck_threads
from relay.telemetry.http import HealthResult
from sinks.runtime.executors import VitalThread
from sinks.runtime.hosting.watcher import WATCHER

READY: Final = "ready"
READY_STATES: Final = ("ok", "paused", "waiting")
"""The sink states that count as ready. They include waiting for another relay, because a rolling update stops the old
relay only after the new relay is ready.
"""


class SinkHealth(NamedTuple):
    """One sink's entry in the response of `/readyz`."""

    state: Literal["ok", "paused", "waiting", "not served", "database", "unavailable", "stuck"]
    reason: str | None = None


class Health:
    """The health checks of one process. Its `children` are judged by their latest reports. Thread-safe."""

    def __init__(self, context: Context, supervisor: Supervisor, children: Sequence[ChildRelay] = ()) -> None:
        self._children = children
        self._context = context
        self._supervisor = supervisor
        self._stuck_after_s = context.settings.http.stuck_after
        self.threads: list[threading.Thread] = []
        """The threads that belong to no sink."""
        self.outage: Callable[[], str | None] = lambda: None
        """Returns why the database is unreachable, for sinks that have no worker to notice that."""
        self.table_state: Callable[[], str] = lambda: READY
        """Returns `READY`, `STARTING`, or the reason why the adopted tables keep the relay from being ready."""
        context.metrics.stuck.set_function(lambda: len(self.live().detail["stuck"]))
        context.metrics.ready.set_function(lambda: self.ready().good)

    def live(self) -> HealthResult:
        """Fail if a restart would help: a thread is stuck or has ended unexpectedly, or too many jobs are stuck."""
        stuck_names = stuck_threads(self._stuck_after_s) + WATCHER.stuck_locations(self._stuck_after_s)
        are_threads_alive = all(thread.is_alive() for thread in self.threads) and self._supervisor.healthy()
        has_thread_ended = (not are_threads_alive or bool(VitalThread.dead)) and not self._context.shutdown.is_set()
        for child in self._running_children():
            if child.is_silent(self._stuck_after_s):
                stuck_names.append(f"process {child.pid}")
            elif child.report:
                stuck_names += [f"process {child.pid}: {name}" for name in child.report.live.detail["stuck"]]
                has_thread_ended = has_thread_ended or child.report.live.detail["thread_ended"]
        return HealthResult(
            not stuck_names and not has_thread_ended, {"stuck": stuck_names, "thread_ended": has_thread_ended}
        )

    def ready(self) -> HealthResult:
        """Pass if the relay has started and is not stopping, the schema fits every worker, all jobs are imported, and
        at least one sink is working, paused, or waiting for another relay. Every child must pass too; the first that
        fails gives the result.
        """
        local_result = self._local_readiness()
        starting_result = HealthResult(False, {**local_result.detail, "state": "starting"})
        child_results = (child.report.ready if child.report else starting_result for child in self._running_children())
        return next((result for result in (local_result, *child_results) if not result.good), local_result)

    def _running_children(self) -> list[ChildRelay]:
        return [child for child in self._children if child.code is None]

    def _local_readiness(self) -> HealthResult:
        sinks = {sink.name: self._sink_health(sink) for sink in self._supervisor.sinks}
        import_results = [
            self._could_open(sink) for sink in self._supervisor.sinks if sink.runs_jobs and not sink.unfit_reason
        ]
        if self._context.shutdown.is_set():
            state = "stopping"
        elif not self._supervisor.began:
            state = "starting"
        elif not all(worker.engine.schema_fits for worker in self._supervisor.workers):
            # Unlike a broker's outage, a schema mismatch is fixed by replacing the relay.
            state = "schema does not fit"
        elif not any(health.state in READY_STATES for health in sinks.values()):
            state = "no sink can deliver"
        elif False in import_results:
            # A failed import is also fixed by replacing the relay, and must halt a rolling update.
            state = "jobs cannot be imported"
        else:
            state = self.table_state()
        if state == READY and None in import_results:
            state = STARTING
        return HealthResult(
            state == READY, {"state": state, "sinks": {name: health._asdict() for name, health in sinks.items()}}
        )

    def _could_open(self, sink: SinkState) -> bool | None:
        """Return whether the last try to open a sink has succeeded; None before the first."""
        open_state = sink.import_trial if sink.group is None else self._context.sinks[sink.name]
        return open_state.could_open if open_state else None

    def _sink_health(self, sink: SinkState) -> SinkHealth:
        group = sink.group
        if group is None:
            if outage := self.outage():
                return SinkHealth("database", outage)
            trial = sink.import_trial
            if trial and trial.reason:
                return SinkHealth("unavailable", trial.reason)
            if sink.unfit_reason:
                return SinkHealth("not served", sink.unfit_reason)
            return SinkHealth("waiting", sink.wait_reason or STARTING)
        errors = [worker.engine.database_error for worker in group.workers]
        if all(errors):
            return SinkHealth("database", errors[0])
        if group.has_only_stuck_threads(self._stuck_after_s):
            return SinkHealth("stuck")
        if sink.paused is not None and not (sink.runs_jobs and self._could_open(sink) is False):
            return SinkHealth("paused", sink.paused)
        reason = self._context.sinks[sink.name].unavailable
        if reason is not None and self._supervisor.names_by_key(sink.name):
            # Hide the whole reason. The destination's name contains a key, and a broker's error may quote that name in
            # any form.
            reason = f"relay status shows the reason, which may quote a destination {BY_KEY}"
        return SinkHealth("ok") if reason is None else SinkHealth("unavailable", reason)
