"""`relay run --drain`: finds out when nothing is left to deliver."""

from collections.abc import Mapping, Sequence

from relay.basics.statements import statement
from relay.claims.outages.destinations import Destinations
from relay.claims.outages.parking import count_waiting
from relay.claims.queue import SharedState
from relay.database.connection import Database
from relay.errors import DatabaseUnavailable
from relay.maintenance import sink_switches
from relay.maintenance.destinations import MAX_COUNTED
from relay.maintenance.holds import ended_holds
from relay.maintenance.rerouting import route_page
from relay.process.supervisor import known_sinks
from relay.runtime.log import log

MAX_ROUTED_MESSAGES = 20_000
"""The maximum number of messages that one check routes. A check must be short, because its thread also handles signals.
"""


def is_drained(database: Database, sinks: Sequence[str]) -> bool:
    """Return whether no message of these sinks is due, claimed, or parked for a destination. Messages that are
    scheduled or wait for a backoff do not count.

    This function also writes to the database. It routes unrouted messages that now match a route, and advances the sink
    switches, which may release keys.
    """
    if not (_is_idle(database, sinks) and _is_routed(database)):
        return False
    # The last delivery may have ended a sink switch, which releases keys.
    sink_switches.advance(database)
    return _is_idle(database, sinks)


def _is_routed(database: Database) -> bool:
    """Route the unrouted messages that have a route by now. Return True if there were none."""
    page = route_page(database, 0)
    routed_count = page.routed
    # Stop at locked messages. Skipping them would let later messages of their keys overtake them.
    while page.next_after and not page.locked and routed_count < MAX_ROUTED_MESSAGES:
        page = route_page(database, page.next_after)
        routed_count += page.routed
    return not (routed_count or page.locked)


def _is_idle(database: Database, sinks: Sequence[str]) -> bool:
    # Check the holds first, because releasing a hold makes messages due.
    return (
        not ended_holds(database)
        and database.query(statement("process/process/is_drained"), {"sinks": list(sinks)})[0][0]
    )


class Drain:
    """Checks whether the sinks are drained, and logs once each obstacle that an operator has to remove.

    Args:
        served_sinks: the state of each sink that has workers in this process.
    """

    def __init__(
        self, database: Database, sinks: Sequence[str], served_sinks: Mapping[str, SharedState] | None = None
    ) -> None:
        self._served_sinks = {} if served_sinks is None else served_sinks
        self._database = database
        self.sinks = sinks
        self._logged_obstacles: set[str | tuple[str, str]] = set()

    def is_done(self, *, are_tables_drained: bool = True) -> bool:
        """Return whether the sinks are drained; False during a database outage. If they are not, log each paused or
        unavailable sink and each unavailable destination once. Raises `RelayError` for any other database error.
        """
        try:
            is_empty = are_tables_drained and is_drained(self._database, self.sinks)
            if is_empty and self._are_sources_drained() and self._are_switches_drained():
                route_page(self._database, 0).warn_of_unmatched()
                return True
            self._log_obstacles()
        except DatabaseUnavailable:
            pass
        return False

    def _are_sources_drained(self) -> bool:
        checks = [check for shared in list(self._served_sinks.values()) for check in shared.source_is_drained]
        # The outbox is asked again, because a fetcher may have stored a failure meanwhile.
        return not checks or (all(check() for check in checks) and is_drained(self._database, self.sinks))

    def _are_switches_drained(self) -> bool:
        """Return False if a sink switch has just released keys that were waiting for a broker's consumers."""
        served_sinks = [shared.settings for shared in list(self._served_sinks.values())]
        awaiting_sinks = {
            sink.name: sink
            for settings in served_sinks
            for sink in (settings, settings.source)
            if sink and sink.awaits_consumers
        }
        if any(sink_switches.check_consumers_once(self._database, sink) for sink in awaiting_sinks.values()):
            return False
        # Check the outbox again, because the sink's own thread may have released the keys first.
        return not awaiting_sinks or is_drained(self._database, self.sinks)

    def _log_obstacles(self) -> None:
        for name, known_sink in known_sinks(self._database).items():
            if name in self.sinks and known_sink.paused is not None and name not in self._logged_obstacles:
                self._logged_obstacles.add(name)
                log.warning(
                    "waiting for a paused sink", code="drain_waits_for_sink", sink=name, reason=known_sink.paused
                )
        for name, state in list(self._served_sinks.items()):
            if state.circuit.reason and name not in self._logged_obstacles:
                self._logged_obstacles.add(name)
                text = "waiting until the broker is back; Ctrl-C stops"
                log.warning(text, code="drain_waits_for_sink", sink=name, reason=state.circuit.reason)
        for destination in count_waiting(self._database, messages=MAX_COUNTED):
            if (
                destination.sink in self.sinks
                and destination.waiting
                and (destination.sink, destination.name) not in self._logged_obstacles
            ):
                self._logged_obstacles.add((destination.sink, destination.name))
                shared = self._served_sinks.get(destination.sink)
                log.warning(
                    "waiting for an unavailable destination",
                    code="drain_waits_for_destination",
                    sink=destination.sink,
                    waiting=destination.waiting,
                    capped=destination.waiting >= MAX_COUNTED,
                    **(shared.destinations if shared else Destinations()).for_log(destination.name, destination.reason),
                )
