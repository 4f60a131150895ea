"""Finds out whether anything has to be promoted or unparked, and how long the scheduler may sleep."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from relay.database.connection import Database
from relay.maintenance.destinations import DestinationProbes, KnownDestination
from relay.maintenance.job import Job, Result
from relay.statements import statement


class NextDue(Job):
    """Reads when the next scheduled message, tick, retry or probe is due, into `seconds` and `may_be_due`.

    It also passes the rows of `relay.destinations` to `probes.refresh`, which saves an idle relay a second statement.

    Args:
        known: returns the statement's row, if the scheduler's poll has just read it.
    """

    name = "next_due"

    def __init__(
        self, database: Database, probes: DestinationProbes, known: Callable[[], tuple[Any, ...] | None] = lambda: None
    ) -> None:
        super().__init__(database)
        self._known = known
        self._probes = probes
        self.seconds: float | None = None
        """Seconds until the next scheduled message, tick, retry or probe is due; negative if one is overdue. None if
        nothing is scheduled, or the run failed.
        """
        self.may_be_due = True
        """False if the last run found nothing due, so that the jobs after it can save their statements."""

    def run(self) -> Result:
        self.seconds, self.may_be_due = None, True
        seconds, destinations = self._known() or self.database.query(statement("maintenance/next_due"))[0]
        self.seconds, self.may_be_due = seconds, seconds is not None and seconds <= 0
        self._probes.refresh([KnownDestination(*row) for row in json.loads(destinations or "[]")])
        return Result()
