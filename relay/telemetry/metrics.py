"""The Prometheus metrics of one relay process."""

import threading
import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from importlib.metadata import version

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, Info
from prometheus_client.core import CounterMetricFamily, Metric
from prometheus_client.registry import Collector

from relay.claims.settlement import Settlement
from relay.database.connection import EPOCH_2000_US
from relay.telemetry.load import StepTotals
from relay.telemetry.log_writer import STANDARD_ERROR
from relay.telemetry.source_observers import SourceObserver
from relay.telemetry.stats_counters import BOUNDS_S, Counters, count_batch
from relay.telemetry.traces import Traces
from sinks.runtime.scheduling.jobs import ScheduledCall

OUTCOMES = ("delivered", "arrived_before", "retried", "held", "dead", "expired")
STEP_BOUNDS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30)


class SinkCounters:
    """This process's delivery `Counters` by sink, for the statistics in the database."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._sinks: dict[str, Counters] = {}

    def add(self, sink: str, counters: Counters) -> None:
        with self._lock:
            self._sinks[sink] = self._sinks[sink].plus(counters) if sink in self._sinks else counters

    def totals(self) -> dict[str, Counters]:
        with self._lock:
            return dict(self._sinks)


class _DroppedLines(Collector):
    """The count of lost log lines, which exists before any `Metrics` does."""

    def collect(self) -> Iterable[Metric]:
        text = "Log lines that were dropped, because nothing read standard error."
        return [CounterMetricFamily("relay_log_lines_dropped", text, value=STANDARD_ERROR.dropped)]


class Metrics:
    """The Prometheus metrics of one relay process, in `registry`. `took` and `settled` also report to `traces`."""

    def __init__(self, traces: Traces | None = None) -> None:
        self.traces = traces or Traces()
        self.registry = CollectorRegistry()
        counter = partial(Counter, registry=self.registry)
        gauge = partial(Gauge, registry=self.registry)
        sink = ["sink"]
        self.counters = SinkCounters()
        self.steps = StepTotals()
        histogram = partial(Histogram, labelnames=sink, registry=self.registry)
        self._latency = histogram(
            "relay_delivery_latency_seconds",
            "Time from the insert of a message to the broker's acknowledgement, by the database's clock. For a "
            "scheduled message that has had no failed attempt, the time starts at `run_at`. The time in an adopted "
            "table counts only if the adoption has a `created_at` column, and not during a cut-over of jobs.",
            buckets=BOUNDS_S,
        )
        self._messages = counter(
            "relay_messages",
            "Messages by outcome: `delivered`, `arrived_before` (the broker already had the message), `retried`, "
            "`held` (put back without using an attempt), `dead` or `expired`.",
            ["sink", "outcome"],
        )
        self.lost = counter("relay_lease_lost", "Claims that were lost before their settle.", sink)
        self.reaped = counter("relay_reaped", "Messages freed from expired claims.", sink)
        self.clients_replaced = counter(
            "relay_clients_replaced", "Broker clients that were replaced after a fatal error.", sink
        )
        self.messages_dropped = counter(
            "relay_unroutable_dropped", "Events that RabbitMQ had no queue for. They also count as `delivered`.", sink
        )
        self._source_lost = counter(
            "relay_source_lost_messages",
            "Messages that a consumer found deleted from its broker before they ran. A loss of unknown size "
            "counts as 1.",
            sink,
        )
        self._moved_rows = counter(
            "relay_moved_rows",
            "Rows that have moved from an adopted table to the outbox, by `path`: `sql` if they have not left "
            "PostgreSQL, and otherwise `python`.",
            ["adoption", "path"],
        )
        self.observers: dict[str, SourceObserver] = {}
        """The observer of each sink that has consumed a broker, by sink name."""
        self._steps = {
            step: histogram(f"relay_{step}_seconds", f"Time that it took to {step} one batch.", buckets=STEP_BOUNDS_S)
            for step in ("claim", "send", "settle")
        }
        self.ready = gauge("relay_ready", "1 while /readyz answers 200.")
        self.stuck = gauge(
            "relay_stuck_threads", "Threads that have overrun their time limit, which makes /livez fail."
        )
        self.registry.register(_DroppedLines())
        self._last_delivery_time = gauge(
            "relay_last_delivery_timestamp_seconds", "When a message was last delivered, in seconds since 1970.", sink
        )
        Info("relay_build", "Release of this relay.", registry=self.registry).info({"version": version("outbox-relay")})
        self.listener_up = gauge("relay_listener_up", "1 while notifications arrive.")
        self.notify_queue_usage = gauge("relay_notify_queue_usage", "Part of the notification queue that is in use.")
        self.unsettled = gauge("relay_unsettled_claims", "Claims whose outcome the database refuses to take.", sink)
        self.limited = counter(
            "relay_paced_seconds", "Time that workers waited for the `rate` or `window`.", ["sink", "by"]
        )
        self.rate = gauge(
            "relay_rate_limit",
            "Messages per second that all relays together may send now. During a slow start, this is below the sink's "
            "`rate`.",
            sink,
        )
        self._window = {
            "depth": gauge("relay_window_depth_messages", "Messages in the broker that no consumer has taken.", sink),
            "age": gauge("relay_window_age_seconds", "Age of the oldest message that no consumer has taken.", sink),
            "memory": gauge("relay_window_memory_ratio", "Part of its memory that the broker uses.", sink),
            "blind": gauge(
                "relay_window_blind", "1 while a window limits nothing, because it cannot measure the broker.", sink
            ),
        }

    def begin(self, sink: str) -> None:
        """Create a sink's message, error and duration series at zero, before its first batch: Prometheus sees no
        increase in the first sample of a series."""
        for outcome in OUTCOMES:
            self._messages.labels(sink, outcome)
        for metric in (self.lost, self.reaped, self.clients_replaced, self.messages_dropped, self.unsettled):
            metric.labels(sink)
        for histogram in (self._latency, *self._steps.values()):
            histogram.labels(sink)
        self.counters.add(sink, Counters())

    def observer(self, sink: str) -> SourceObserver:
        """Return the observer for the sources of a sink."""
        return self.observers.setdefault(sink, SourceObserver(self._source_lost.labels(sink)))

    def may_reap(self, sinks: Iterable[str]) -> None:
        """Create at zero, for each of `sinks`, the counter of messages freed from expired claims (`relay_reaped`). A
        relay also frees the claims of sinks that it does not serve."""
        for sink in sinks:
            self.reaped.labels(sink)

    def took(self, step: str, sink: str, began: float) -> None:
        """Record the time since `began` (a `time.monotonic()` value) as the duration of a batch's `claim`, `send` or
        `settle` step: in that step's histogram, and as a trace span."""
        seconds = time.monotonic() - began
        self._steps[step].labels(sink).observe(seconds)
        self.steps.add_step(sink, step, began, seconds)
        self.traces.step(step, seconds)

    def took_calls(self, sink: str, calls: Collection[ScheduledCall]) -> None:
        """Record a `send` step for each of these calls, which have ended."""
        durations = self._steps["send"].labels(sink)
        for call in calls:
            durations.observe(call.ended - call.started)
        self.steps.add(sink, sends=len(calls), send_s=sum(call.ended - call.started for call in calls))
        tried = sum(len(call.messages) for call in calls)
        self.steps.add(sink, tried=tried, failed=sum(call.failures for call in calls))
        if type(self.traces) is Traces:  # The base class records no spans.
            return
        for call in calls:
            seconds = call.ended - call.started
            ago = time.monotonic() - call.ended
            call.origin.context.copy().run(self.traces.step, "send", seconds, ago)

    def window(self, sink: str, values: Mapping[str, float | None]) -> None:
        """Set a sink's window gauges (`depth`, `age`, `memory`, `blind`). A missing or None value removes the
        series."""
        for name, metric in self._window.items():
            if (value := values.get(name)) is None:
                with suppress(KeyError):  # Older versions of prometheus_client raise it for a missing series.
                    metric.remove(sink)
            else:
                metric.labels(sink).set(value)

    def settled(self, sink: str, settlement: Settlement, acknowledged_us: int) -> None:
        """Record a settled claim: count its messages by outcome, in the metrics and on the trace span; add its
        latencies to `counters`; and, if it delivered any message, set the time of the sink's last delivery.

        Args:
            acknowledged_us: when the broker answered, in microseconds since 1970 by the database's clock.
        """
        held = sum(map(len, settlement.uncounted.values())) + sum(not key.counted for key in settlement.stuck_keys)
        held += sum(len(finding.rows) for finding in settlement.destinations.values())
        held += sum(map(len, settlement.on_hold.values()))
        expired = sum(bool(failure.row.expired) for failure in settlement.dead)
        counts = {
            "delivered": len(settlement.delivered) - len(settlement.arrived),
            "arrived_before": len(settlement.arrived),
            "retried": len(settlement.failed()),
            "dead": len(settlement.dead) - expired,
            "expired": expired,
            "held": held,
        }
        self.traces.settled(counts)
        began_us = [row.scheduled_for or row.created_at for row in settlement.delivered]
        self.count(sink, counts, began_us, acknowledged_us - EPOCH_2000_US)

    def count(self, sink: str, counts: Mapping[str, int], began_us: list[int], ended_us: int) -> None:
        """Count messages by outcome. `began_us` has the start of each delivered one's latency, on the clock of
        `ended_us`.
        """
        if began_us:
            self._last_delivery_time.labels(sink).set_to_current_time()
        for outcome, count in counts.items():
            if count:
                self._messages.labels(sink, outcome).inc(count)
        self.steps.add(sink, messages=sum(counts.values()) - counts.get("held", 0))
        latency = self._latency.labels(sink)
        for began in began_us:
            latency.observe(max(ended_us - began, 0) / 1e6)
        self.counters.add(sink, count_batch(began_us, ended_us, counts.get("retried", 0) + counts.get("dead", 0)))

    def expired(self, sink: str, messages: int) -> None:
        """Count messages that expired without being claimed. `settled` counts the claimed messages that expired."""
        self._messages.labels(sink, "expired").inc(messages)

    def moved(self, adoption: str, rows: int, rows_in_sql: int) -> None:
        """Count the rows of an adoption's batch, of which `rows_in_sql` have taken the SQL path."""
        self._moved_rows.labels(adoption, "sql").inc(rows_in_sql)
        self._moved_rows.labels(adoption, "python").inc(rows - rows_in_sql)

    def delivered(self) -> int:
        """Return the number of messages that this process has delivered to all sinks, without those that it found to be
        in the broker already."""
        samples = (sample for metric in self._messages.collect() for sample in metric.samples)
        return sum(int(s.value) for s in samples if s.name.endswith("_total") and s.labels["outcome"] == "delivered")
