"""Checks once a second, with a single statement, whether any maintenance job or worker has something to do.

The poll is only an optimization for idle relays. If it fails or is slow, each job and each worker runs its own query.
"""

import json
import time
from collections.abc import Collection, Mapping
from typing import NamedTuple

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.maintenance.floors import Floors
from relay.maintenance.job import MaintenanceJob, Result
from relay.process.supervisor import KnownSink
from relay.process.watches import Watches

POLLED_JOBS = frozenset(
    {"replica_identity", "handovers", "conversions", "holds", "expiry", "withdrawals", "reaper", "stalled_sessions"}
)
"""The names of the jobs that the poll asks about."""


class PollAnswer(NamedTuple):
    """The result of a poll, which the other maintenance jobs of the same round use."""

    idle_jobs: Collection[str]
    """The names of the jobs that have nothing to do."""
    sinks: Mapping[str, KnownSink]
    next_due: tuple[float | None, bytes | None, float]
    """The row of the statement `maintenance/maintenance/next_due`."""


class Poll(MaintenanceJob):
    """Asks what is due, and tells `watches` which sinks have ready messages.

    Args:
        relay: the name of this relay.
        floors: the positions at which the poll's scans start. The poll also tells this object whether there is work.
    """

    name = "poll"
    interval_s = 0.5
    max_interval_s = 60.0

    def __init__(self, database: Database, relay: str, watches: Watches, floors: Floors) -> None:
        super().__init__(database)
        self._floors = floors
        self._relay = relay
        self._watches = watches
        self._is_first_run = True
        self._last_id = 0
        self._pending: set[str | int] = set()
        """The sinks with ready messages and the running transactions, as of the last poll."""
        self.polled_at = 0.0
        self.answer: PollAnswer | None = None
        """The last answer. `Maintenance` clears it before each round."""

    def run(self) -> Result:
        if self._is_first_run:
            # Skip the first round, in which the workers start. If a table were locked, the poll would delay their
            # start.
            self._is_first_run = False
            return Result(next_run_s=0)
        self.polled_at = time.monotonic()
        waits = self._watches.waits()
        params = {"worker": self._relay, "sinks": list(waits), "waits": list(waits.values())}
        try:
            self._floors.connect()
            (row,) = self.database.query(statement("process/process/poll"), {**params, **self._floors.params})
        except Exception:
            self._watches.polled(self.polled_at, {}, ())
            raise
        busy_jobs, ready_sinks, covered_sinks, sinks, next_due_s, destinations, due_from, *columns = row
        last_id, _, claims, running_xids, _, now = columns
        has_new_ids = last_id != self._last_id
        is_due_soon = bool(next_due_s) and next_due_s < 1
        has_work = bool(has_new_ids or ready_sinks or claims or busy_jobs or is_due_soon)
        self._floors.follow(last_id, now, has_work=has_work)
        if last_id < self._last_id:
            # The id sequence was set back. Wake the workers, so that a claim resets the watermarks. Once new ids have
            # passed the watermarks again, a claim could no longer detect the change.
            self._watches.wake_all()
        self._last_id = last_id
        # Reading all sessions is expensive, so look for stalled sessions only if a transaction has kept running, or a
        # sink has had ready messages, for two polls in a row.
        previously_pending, self._pending = self._pending, {*ready_sinks, *running_xids}
        if previously_pending & self._pending:
            busy_jobs.append("stalled_sessions")
        self._watches.polled(self.polled_at, {sink: sink in ready_sinks for sink in waits}, covered_sinks)
        known_sinks = {name: KnownSink(*columns) for name, *columns in json.loads(sinks or "[]")}
        self.answer = PollAnswer(POLLED_JOBS.difference(busy_jobs), known_sinks, (next_due_s, destinations, due_from))
        return Result()
