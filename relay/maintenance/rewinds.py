"""Notices that the database went back in time: a failover or a restore has lost commits that it had acknowledged.

The database cannot know what it has lost, so the evidence is in the relay's memory:

- The relay's witness is a timestamp that the relay commits every few seconds. If the database has an older witness than
  the relay last wrote, commits were lost. This detects any loss longer than that interval.
- The relay remembers the time of its last settle on each server. A promoted standby reports the time of the last commit
  that it replayed. Comparing the two times detects even a loss of milliseconds.

Comparing WAL positions and timelines would need functions that managed servers refuse. A busy server also passes any
remembered position within seconds.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

import psycopg

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.log import log


class RewindWatch(MaintenanceJob):
    """Renews this relay's witness. If commits are missing, it logs a warning and adds a row to `relay.rewinds`.

    Args:
        worker: the name of this relay.
        last_settles: returns each sink's `SharedState.last_settles`. Entries of earlier servers are removed from them.
    """

    name = "rewind_watch"
    interval_s = 5.0

    def __init__(
        self, database: Database, worker: str, last_settles: Callable[[], Iterable[dict[float, float]]]
    ) -> None:
        super().__init__(database)
        self._worker = {"worker": worker}
        self._last_settles = last_settles
        self._witness: float | None = None

    def run(self) -> Result:
        # Copy the settle times first, because a settle after the statement below may already be on a newer server.
        settles = [
            (sink_settles, *entry) for sink_settles in self._last_settles() for entry in sink_settles.copy().items()
        ]
        with self.database.transaction() as conn:
            ((stored_witness, new_witness, server),) = conn.execute(
                statement("maintenance/rewinds/witness"), self._worker
            )
            if self._witness is None:
                conn.execute(statement("maintenance/rewinds/delete_old_witnesses"))
            earlier_settles = [timestamp for _, settle_server, timestamp in settles if settle_server != server]
            is_witness_lost = self._witness is not None and (stored_witness is None or stored_witness < self._witness)
            replayed_at = _last_replayed(conn) if earlier_settles or is_witness_lost else None
            if is_witness_lost or (replayed_at is not None and replayed_at < max(earlier_settles)):
                known_until = max([*earlier_settles, self._witness or 0.0])
                surviving_times = [
                    timestamp
                    for timestamp in (stored_witness, replayed_at)
                    if timestamp is not None and timestamp < known_until
                ]
                self._report(conn, max(surviving_times, default=None), known_until)
        self._witness = new_witness
        for sink_settles, settle_server, _ in settles:
            if settle_server != server:
                sink_settles.pop(settle_server, None)
        return Result()

    def _report(self, conn: psycopg.Connection[Any], kept_until: float | None, known_until: float) -> None:
        times = {"kept_until": kept_until, "known_until": known_until}
        log.warning(
            "the database went back in time: messages may arrive twice, and delivered ones may have lost their commit",
            code="database_rewound",
            **{
                name: timestamp and datetime.fromtimestamp(timestamp, UTC).isoformat(timespec="milliseconds")
                for name, timestamp in times.items()
            },
        )
        conn.execute(statement("maintenance/rewinds/record"), self._worker | times)


def _last_replayed(conn: psycopg.Connection[Any]) -> float | None:
    """Return the time of the last commit that this server replayed as a standby, or None if it reports no time."""
    refusals = (
        psycopg.errors.FeatureNotSupported,
        psycopg.errors.InsufficientPrivilege,
        psycopg.errors.ObjectNotInPrerequisiteState,
    )
    with suppress(*refusals), conn.transaction():
        ((timestamp,),) = conn.execute(statement("maintenance/rewinds/last_replayed"))
        return None if timestamp is None else float(timestamp)
    return None
