"""Floors: the ids and times at which the scans of maintenance and the stats start, so that they skip dead rows.

Floors serve the statements that cover all sinks. A floor is at the first remaining row, but never beyond the commit
horizon. Floors are only an optimization: if somebody writes a row below a floor by hand, the next full scan finds that
row.
"""

import json
import math
import time
from typing import Final

from relay.basics.statements import statement
from relay.claims.commit_horizon import CommitHorizon
from relay.database.connection import Database
from relay.database.scans import NO_FLOORS
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.timers import period_s

FULL_SCAN_SHARE: Final = 0.0005
"""The largest fraction of the time that full scans may take. Without dead rows, nearly every run is a full scan."""
LONGEST_PAUSE_S: Final = 60.0
CHEAP_S: Final = 0.003
"""If a full scan takes fewer seconds than this, an idle relay uses no floors."""
SLACK_S: Final = 1.0
"""Seconds by which a time floor trails the horizon, because `now()` is earlier than a transaction's first write."""
TRAILING_RUNS: Final = 3
"""The number of further runs after work was last seen, which lets the floors catch up with the last row."""


class Floors(MaintenanceJob):
    """Raises the floors while there is work. Any thread may read `params`, which is replaced as a whole."""

    name = "floors"
    interval_s = 1.0

    def __init__(self, database: Database) -> None:
        super().__init__(database)
        self._runs_left = TRAILING_RUNS
        self._connections = database.connections
        self._reset()

    def _reset(self) -> None:
        self.params = NO_FLOORS
        self._horizon = (0, -math.inf)
        """The last id, and the time in seconds since 1970."""
        self._commits = CommitHorizon(self._horizon)
        self._full_scan_at = 0.0
        self._is_cheap = False

    def connect(self) -> None:
        """Connect, and forget the floors if the connection is new: the database may have been restored meanwhile."""
        self.database.connection()
        if self._connections != self.database.connections:
            self._connections = self.database.connections
            self._reset()

    def follow(self, last_id: int, now: float, *, has_work: bool) -> None:
        """Record the result of a maintenance poll. Reset the floors if the server's ids or its clock went back."""
        if last_id < self._horizon[0] or now < self._horizon[1]:
            self._reset()
        if has_work:
            self._runs_left = TRAILING_RUNS

    def run(self) -> Result:
        is_full_scan = time.monotonic() >= self._full_scan_at
        if self._runs_left or (is_full_scan and not self._is_cheap):
            self._runs_left = max(self._runs_left - 1, 0)
            self._raise_floors(is_full_scan=is_full_scan)
        elif is_full_scan:
            self.params = NO_FLOORS
        return Result()

    def _raise_floors(self, *, is_full_scan: bool) -> None:
        self.connect()
        horizon = {"last_id": self._horizon[0], "last_time": self._horizon[1] - SLACK_S}
        tables = {"tables": ["relay.outbox", "relay.stuck_keys"]}
        (row,) = self.database.query(
            statement("maintenance/floors/raise"), {**(NO_FLOORS if is_full_scan else self.params), **horizon, **tables}
        )
        floors, due_from, expiring_from, server, since, xids, seconds, last_id, now, writers = row
        is_same_server = self.params["server"] in (None, server)
        if not is_same_server or last_id < self._horizon[0] or now < self._horizon[1]:
            self._reset()
            return
        self.params = {
            "floors": (floors or b"{}").decode(),
            "server": server,
            "since": since,
            "older_xids": json.dumps(xids).replace("[", "{").replace("]", "}"),
            "due_from": due_from,
            "expiring_from": expiring_from,
        }
        self._horizon = self._commits.saw((last_id, now), writers) or self._horizon
        if is_full_scan:
            self._is_cheap = seconds < CHEAP_S
            self._full_scan_at = time.monotonic() + period_s(seconds, FULL_SCAN_SHARE, longest_s=LONGEST_PAUSE_S)
