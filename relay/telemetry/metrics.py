"""What the relay counts, in Prometheus' terms. One registry a process."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from importlib.metadata import version

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, Info

from relay.claims.parking import Unavailable
from relay.claims.settlement import Settlement

OUTCOMES = ("delivered", "retried", "held", "dead", "expired")


class Metrics:
    """Counters of one relay process."""

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        counter, gauge = partial(Counter, registry=self.registry), partial(Gauge, registry=self.registry)
        sink, destination = ["sink"], ["sink", "destination"]
        self._messages = counter("relay_messages", "Messages whose outcome was written.", ["sink", "outcome"])
        self.lost = counter("relay_lease_lost", "Claims that were lost before their settle.", sink)
        self.reaped = counter("relay_reaped", "Messages freed from expired claims.", sink)
        self.clients_replaced = counter(
            "relay_clients_replaced", "Clients of brokers that failed for good and were replaced.", sink
        )
        self.send_seconds = Histogram(
            "relay_send_seconds", "Time that one batch took to send.", sink, registry=self.registry
        )
        self._success = gauge(
            "relay_last_delivery_timestamp_seconds", "When a message was last delivered, in seconds since 1970.", sink
        )
        Info("relay_build", "Release of this relay.", registry=self.registry).info({"version": version("outbox-relay")})
        self.listener_up = gauge("relay_listener_up", "1 while notifications arrive.")
        self.notify_queue_usage = gauge("relay_notify_queue_usage", "Part of the notification queue that is in use.")
        self.unsettled = gauge("relay_unsettled_claims", "Claims whose outcome the database refuses to take.", sink)
        self._held = gauge(
            "relay_destination_waiting_messages",
            "Messages that wait for an unavailable destination.",
            [*destination, "reason"],
        )
        self._held_for = gauge("relay_destination_unavailable_seconds", "Since when it is unavailable.", destination)
        self.paced = counter("relay_paced_seconds", "Time that workers waited for a rate or window.", ["sink", "by"])
        self.rate = gauge("relay_rate_limit", "Messages a second that all relays together may send now.", sink)
        self._window = {
            "depth": gauge("relay_window_depth_messages", "Messages in the broker that no consumer has taken.", sink),
            "age": gauge("relay_window_age_seconds", "How long the oldest of them has waited.", sink),
            "memory": gauge("relay_window_memory_ratio", "Part of its memory that the broker uses.", sink),
            "blind": gauge("relay_window_blind", "1 while a window is open because it has no signal.", sink),
        }

    def begin(self, sink: str) -> None:
        """A sink has its series from now on, whatever becomes of it."""
        for outcome in OUTCOMES:
            self._messages.labels(sink, outcome)
        for metric in (self.lost, self.reaped, self.clients_replaced, self.send_seconds, self.unsettled):
            metric.labels(sink)

    def unavailable(self, destinations: Iterable[Unavailable]) -> None:
        """Replace the figures of destinations by these."""
        self._held.clear()
        self._held_for.clear()
        for one in destinations:
            self._held.labels(one.sink, one.name, one.reason).set(one.waiting)
            self._held_for.labels(one.sink, one.name).set(one.seconds)

    def window(self, sink: str, figures: Mapping[str, float | None]) -> None:
        """Replace the figures of a sink's window by these."""
        for name, metric in self._window.items():
            if (value := figures.get(name)) is None:
                metric.remove(sink)
            else:
                metric.labels(sink).set(value)

    def settled(self, sink: str, settlement: Settlement) -> None:
        """Count what became of a claim's messages."""
        held = sum(map(len, settlement.uncounted.values())) + sum(not key.counted for key in settlement.stuck)
        held += sum(len(finding.rows) for finding in settlement.destinations.values())
        held += sum(map(len, settlement.on_hold.values()))
        expired = sum(bool(one.row.expired) for one in settlement.dead)
        counts = {
            "delivered": len(settlement.delivered) - len(settlement.arrived),
            "arrived_before": len(settlement.arrived),
            "retried": len(settlement.failed()),
            "dead": len(settlement.dead) - expired,
            "expired": expired,
            "held": held,
        }
        if settlement.delivered:
            self._success.labels(sink).set_to_current_time()
        for outcome, count in counts.items():
            if count:
                self._messages.labels(sink, outcome).inc(count)

    def expired(self, sink: str, messages: int) -> None:
        """Count messages that expired outside of a claim."""
        self._messages.labels(sink, "expired").inc(messages)

    def delivered(self) -> int:
        """Messages delivered since the start."""
        samples = (sample for metric in self._messages.collect() for sample in metric.samples)
        return sum(int(s.value) for s in samples if s.name.endswith("_total") and s.labels["outcome"] == "delivered")
