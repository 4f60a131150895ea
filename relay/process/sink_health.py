"""Tells the movers of adopted tables how each sink is doing in this relay."""

import time

from relay.adopt.polling.backpressure import CONFIRMATION_S, SinkHealth
from relay.claims.queue import SharedState
from relay.process.context import Context
from relay.process.supervisor import Supervisor
from sinks.contract.outcomes import NO_CONNECTION


def sink_health(context: Context, supervisor: Supervisor, name: str) -> SinkHealth:
    """Return the state of the sink with this name. Any thread may call this."""
    if not supervisor.began:
        return SinkHealth.STARTING
    sink = supervisor.sink_state(name)
    if sink is None:
        return SinkHealth.WORKING
    if sink.has_conflict:
        return SinkHealth.CONFLICTING
    if sink.group is None:
        # Other relays may serve a sink that does not fit this relay's configuration.
        return SinkHealth.WORKING if sink.is_stored and sink.unfit_reason else SinkHealth.STARTING
    return _health_of_served(context.sinks[name])


def _health_of_served(sink: SharedState) -> SinkHealth:
    outage = sink.circuit.reason
    if outage is None and sink.could_open is not None:
        is_confirmed = time.monotonic() - sink.circuit.worked_at < CONFIRMATION_S
        return SinkHealth.WORKING if is_confirmed else SinkHealth.UNCONFIRMED
    if not sink.could_open:
        return SinkHealth.DISCONNECTED
    return SinkHealth.UNREACHABLE if NO_CONNECTION in str(outage) else SinkHealth.REFUSING
