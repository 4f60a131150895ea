"""Measures this relay's recent load for each sink, for the registration, without querying the database."""

import time
from collections import deque
from typing import Any, NamedTuple

from relay.delivery.call_engine import CallEngine
from relay.maintenance.job import MaintenanceJob, Result
from relay.process.context import Context
from relay.process.supervisor import SinkState, Supervisor

READINGS = 10
"""The number of readings, one or two seconds apart, over which the load is averaged."""
MIN_READINGS, MAX_READINGS = 3, 120


class Reading(NamedTuple):
    """A sink's totals since the relay's start, and its slots at one `time.monotonic()`."""

    taken_at: float
    totals: dict[str, float]
    busy_slots: int = 0
    slots: int = 0
    behind: int = 0
    """The number of claimed messages that wait for an earlier one of their key."""


class LoadMeter(MaintenanceJob):
    """Keeps the last readings of each served sink."""

    name = "load"
    interval_s = 1.0

    def __init__(self, context: Context, supervisor: Supervisor) -> None:
        super().__init__(context.maintenance)
        self._context = context
        self._supervisor = supervisor
        self._readings: dict[str, deque[Reading]] = {}
        self.reports: dict[str, dict[str, Any] | None] = {}
        """The last result of `_report`, by sink name."""

    def run(self) -> Result:
        workers_by_sink = self._supervisor.workers_by_sink()
        cpu = {"cpu_s": time.process_time()}
        self._readings = {sink: self._readings.get(sink) or deque(maxlen=MAX_READINGS) for sink in workers_by_sink}
        for sink, workers in workers_by_sink.items():
            usages = [worker.engine.scheduler.usage() for worker in workers if isinstance(worker.engine, CallEngine)]
            totals = self._context.metrics.steps.of(sink) | cpu
            self._readings[sink].append(Reading(time.monotonic(), totals, *map(sum, zip(*usages, strict=True))))
        self.reports = {sink.name: self._report(sink) for sink in self._supervisor.sinks}
        return Result()

    def _report(self, sink: SinkState) -> dict[str, Any] | None:
        """Return the fields of the sink's `Load`; None if the relay has only just started, or has been idle."""
        history = list(self._readings.get(sink.name, ()))
        group = sink.group
        settings = sink.settings
        if len(history) < MIN_READINGS or group is None or settings is None:
            return None
        readings = history[-READINGS:]
        first_reading = readings[0]
        last_reading = readings[-1]
        if not last_reading.slots and any(worker.engine.has_claims for worker in group.workers):
            # A batch counts only when it ends, so the period must include the end of a batch.
            earlier_readings = (
                reading
                for reading in reversed(history[: 1 - READINGS])
                if reading.totals.get("sends") != last_reading.totals.get("sends")
            )
            first_reading = next(earlier_readings, first_reading)
        rates = {
            name: (total - first_reading.totals.get(name, 0)) / (last_reading.taken_at - first_reading.taken_at)
            for name, total in last_reading.totals.items()
        }
        rates["busy_slots"] = sum(reading.busy_slots for reading in readings) / len(readings)
        if not any(rate for name, rate in rates.items() if name != "cpu_s"):
            return None
        keeps_order = settings.ordered or sink.is_fifo or any(reading.behind for reading in readings)
        flags = {"keeps_order": keeps_order, "runs_jobs": settings.runs_jobs}
        return {name: round(rate, 4) for name, rate in rates.items()} | flags | {"slots": last_reading.slots}
