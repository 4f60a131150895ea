"""Probes of unavailable destinations, and warnings about the messages that wait for them."""

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from relay.basics.statements import statement
from relay.claims.outages.destinations import Destinations
from relay.claims.outages.parking import count_waiting, unpark_due_destinations
from relay.database.connection import Database
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.log import log
from relay.runtime.timers import Interval

MAX_DESTINATIONS = 50
"""The maximum number of destinations that one run probes."""
ORPHAN_INTERVAL_S = 30.0
"""Seconds between searches for parked messages whose destination has no row, and which nothing would unpark."""
COUNT_INTERVAL_S = 10.0
"""Seconds between counts of the waiting messages."""
MAX_COUNTED = 100_000
"""The number at which counting a destination's messages for the log stops."""
LOG_INTERVAL_S = 60.0
"""Seconds between warnings about one destination."""
MOST_LOGGED = 10
"""The maximum number of destinations per sink that get a warning. The longest outages come first."""


class KnownDestination(NamedTuple):
    """A row of `relay.destinations`."""

    sink: str
    name: str
    reason: str
    failures: int
    """1 plus the number of failed probes in a row; 0 once the destination works again."""
    by_circuit: bool
    """True for a sink's only destination: the sink's circuit probes it, and no message is parked."""


class DestinationProbes(MaintenanceJob):
    """Unparks a probe for each unavailable destination whose backoff is over. It also warns about the
    waiting messages, and restores missing rows of `relay.destinations`.

    Args:
        served: returns this relay's cache of unavailable destinations for each sink that it serves.
    """

    name = "destinations"

    def __init__(self, database: Database, served: Callable[[], Mapping[str, Destinations]]) -> None:
        super().__init__(database)
        self._served = served
        self._any_parked = False
        self._any_known = False
        self._orphan_timer = Interval(ORPHAN_INTERVAL_S)
        self._count_timer = Interval(COUNT_INTERVAL_S)
        self._log_timers: dict[tuple[str, str], Interval] = {}

    def run(self) -> Result:
        if self._orphan_timer.fire() and self.database.run(statement("claims/destinations/register_orphans")):
            self._any_parked = True
        unparked = unpark_due_destinations(self.database, MAX_DESTINATIONS) if self._any_parked else 0
        had_waiting_messages = bool(self._log_timers)
        if (self._any_known or had_waiting_messages) and self._count_timer.fire():
            self._log_waiting()
        return Result(unparked)

    def refresh(self, rows: Sequence[KnownDestination]) -> None:
        """Pass the rows of `relay.destinations` on to the workers' caches, and note whether `run` has work to do."""
        reasons: defaultdict[str, dict[str, str]] = defaultdict(dict)
        by_circuit: defaultdict[str, set[str]] = defaultdict(set)
        for destination in rows:
            if destination.failures:
                reasons[destination.sink][destination.name] = destination.reason
            if destination.by_circuit:
                by_circuit[destination.sink].add(destination.name)
        for sink, destinations in self._served().items():
            destinations.refresh(reasons[sink], frozenset(by_circuit[sink]))
        self._any_known = bool(rows)
        self._any_parked = any(not destination.by_circuit for destination in rows)

    def _log_waiting(self) -> None:
        served = self._served()
        timers = {}
        count_by_sink = Counter[str]()
        for destination in count_waiting(self.database, messages=MAX_COUNTED):
            count_by_sink[destination.sink] += 1
            if count_by_sink[destination.sink] > MOST_LOGGED:
                continue
            # A worker logged the destination when it failed. The first warning here comes one count later.
            timer = self._log_timers.get((destination.sink, destination.name))
            timers[destination.sink, destination.name] = timer or Interval(LOG_INTERVAL_S)
            if timer and destination.sink in served and timer.fire():
                log.warning(
                    "messages wait for an unavailable destination",
                    code="destination_waiting",
                    sink=destination.sink,
                    waiting=destination.waiting,
                    capped=destination.waiting >= MAX_COUNTED,
                    seconds=round(destination.seconds),
                    **served[destination.sink].for_log(destination.name, destination.reason),
                )
        self._log_timers = timers
