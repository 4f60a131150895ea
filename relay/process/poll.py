"""The one statement with which an idle relay asks, each second, whether any job or any worker has something to do.

It only saves statements. If it fails or is slow, each job and each worker asks for itself.
"""

from __future__ import annotations

import json
import math
import time
from collections.abc import Collection, Mapping
from typing import NamedTuple

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.maintenance.floors import Floors
from relay.maintenance.job import MaintenanceJob, Result
from relay.process.supervisor import KnownSink
from relay.process.watches import Watches

ASKED_JOBS = frozenset(
    {"replica_identity", "handovers", "holds", "expiry", "withdrawals", "reaper", "stalled_sessions"}
)
"""The names of the jobs that the poll asks about."""


class PollAnswer(NamedTuple):
    """What a poll tells the other jobs of its round."""

    idle_jobs: Collection[str]
    """The names of the jobs that have nothing to do."""
    sinks: Mapping[str, KnownSink]
    next_due: tuple[float | None, bytes | None, float]
    """The row of the statement `maintenance/maintenance/next_due`."""


class Poll(MaintenanceJob):
    """Asks what is due, and tells `watches` which sinks have ready messages.

    Args:
        relay: the name of this relay.
        floors: where its scans start. It tells them whether there is work.
    """

    name = "poll"
    interval_s = 0.5
    max_interval_s = 60.0

    def __init__(self, database: Database, relay: str, watches: Watches, floors: Floors) -> None:
        super().__init__(database)
        self._floors = floors
        self._relay = relay
        self._watches = watches
        self._is_first = True
        self._last_id = 0
        self._pending: set[str | int] = set()
        """The sinks with ready messages and the running transactions, as of the last poll."""
        self.asked_at = 0.0
        self.answer: PollAnswer | None = None
        """The last answer. `Maintenance` clears it before each round."""

    def run(self) -> Result:
        if self._is_first:
            # The workers start in the first round. A locked table would make them wait for this statement.
            self._is_first = False
            return Result(next_run_s=0)
        self.asked_at, waits = time.monotonic(), self._watches.waits()
        params = {"worker": self._relay, "sinks": list(waits), "waits": list(waits.values())}
        try:
            self._floors.connect()
            (row,) = self.database.query(statement("process/process/poll"), {**params, **self._floors.params})
        except Exception:
            self._watches.polled(self.asked_at, {}, ())
            raise
        busy_jobs, ready, covered, sinks, seconds, destinations, due_from, *rest = row
        last_id, _, claims, running, _, now = rest
        has_work = bool(last_id != self._last_id or ready or claims or busy_jobs or (seconds or math.inf) < 1)
        self._floors.follow(last_id, now, has_work=has_work)
        if last_id < self._last_id:
            # The sequence was set back. A claim must see that before new ids pass the watermarks again.
            self._watches.wake_all()
        self._last_id = last_id
        # Reading all sessions is expensive. A stalled one leaves a transaction running, or messages waiting.
        before, self._pending = self._pending, {*ready, *running}
        if before & self._pending:
            busy_jobs.append("stalled_sessions")
        self._watches.polled(self.asked_at, {sink: sink in ready for sink in waits}, covered)
        known = {name: KnownSink(*rest) for name, *rest in json.loads(sinks or "[]")}
        self.answer = PollAnswer(ASKED_JOBS.difference(busy_jobs), known, (seconds, destinations, due_from))
        return Result()
