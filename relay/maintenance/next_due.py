"""Finds out whether anything has to be promoted or unparked, and how long maintenance may sleep."""

import json
import math
from collections.abc import Callable, Mapping
from typing import Any, Final

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.database.scans import NO_FLOORS
from relay.maintenance.destinations import DestinationProbes, KnownDestination
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.timers import Interval

LOOK_BACK_S: Final = 0.05
"""Seconds by which a search overlaps the previous search, to find late commits. Most commits take less time."""
FROM_FLOOR_INTERVAL_S: Final = 1.0
"""The maximum seconds between searches that start at the floor. These find rows that committed after the overlap."""


class NextDue(MaintenanceJob):
    """Reads when the next scheduled message, tick, retry or probe is due, into `seconds` and `may_be_due`.

    The job also passes the rows of `relay.destinations` to `probes.refresh`, which saves an idle relay a statement.

    Args:
        known: returns the statement's row, if the maintenance poll has just read it.
        floors: returns `Floors.params`.
    """

    name = "next_due"

    def __init__(
        self,
        database: Database,
        probes: DestinationProbes,
        known: Callable[[], tuple[Any, ...] | None] = lambda: None,
        floors: Callable[[], Mapping[str, Any]] = lambda: NO_FLOORS,
    ) -> None:
        super().__init__(database)
        self._polled_row = known
        self._probes = probes
        self._floors = floors
        self._floor_search_timer = Interval(FROM_FLOOR_INTERVAL_S)
        self.seconds: float | None = None
        """Seconds until the next scheduled message, tick, retry or probe is due; negative if one is overdue. None if
        nothing is due soon, or the run failed.
        """
        self.may_be_due = True
        """False if the last run found nothing due, so that the jobs after it can save their statements."""
        self.due_from = -math.inf
        """The time before which the last run found no scheduled message or stuck key, in seconds since 1970."""

    def run(self) -> Result:
        floor = self._floors()["due_from"]
        start = self.due_from - LOOK_BACK_S
        self.seconds = None
        self.may_be_due = True
        self.due_from = floor
        if (row := self._polled_row()) is not None:
            self._floor_search_timer.restart()
        else:
            if self._floor_search_timer.fire():
                start = floor
            (row,) = self.database.query(
                statement("maintenance/maintenance/next_due"), {**self._floors(), "due_from": start}
            )
        seconds, destinations, self.due_from = row
        self.seconds = seconds
        self.may_be_due = seconds is not None and seconds <= 0
        self._probes.refresh([KnownDestination(*fields) for fields in json.loads(destinations or "[]")])
        return Result()
