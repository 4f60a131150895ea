"""Notices that the database went back in time: a failover or a restore has lost commits that it had acknowledged.

The database cannot know what it has lost, so the evidence is in the relay's memory:

- Its witness, a time that it commits every few seconds. Finding an earlier one shows any longer loss.
- The time of its last settle on each server. A promoted standby tells the time of the last commit that it got, which
  shows a loss of milliseconds too.

Comparing WAL positions and timelines would need functions that managed servers refuse. A busy server also passes any
remembered position within seconds.
"""

from __future__ import annotations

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
        # Copied first: a settle that comes after the statement below may be on a later server.
        settles = [(of_sink, *entry) for of_sink in self._last_settles() for entry in of_sink.copy().items()]
        with self.database.transaction() as conn:
            ((found, written, server),) = conn.execute(statement("maintenance/rewinds/witness"), self._worker)
            if self._witness is None:
                conn.execute(statement("maintenance/rewinds/delete_old_witnesses"))
            elsewhere = [at for _, started, at in settles if started != server]
            is_witness_lost = self._witness is not None and (found is None or found < self._witness)
            replayed = _last_replayed(conn) if elsewhere or is_witness_lost else None
            if is_witness_lost or (replayed is not None and replayed < max(elsewhere)):
                known_until = max([*elsewhere, self._witness or 0.0])
                kept = [at for at in (found, replayed) if at is not None and at < known_until]
                self._report(conn, max(kept, default=None), known_until)
        self._witness = written
        for of_sink, started, _ in settles:
            if started != server:
                of_sink.pop(started, None)
        return Result()

    def _report(self, conn: psycopg.Connection[Any], kept_until: float | None, known_until: float) -> None:
        times = {"kept_until": kept_until, "known_until": known_until}
        log.warning(
            "the database went back in time: messages may arrive twice, and delivered ones may have lost their commit",
            code="database_rewound",
            **{
                name: at and datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds")
                for name, at in times.items()
            },
        )
        conn.execute(statement("maintenance/rewinds/record"), self._worker | times)


def _last_replayed(conn: psycopg.Connection[Any]) -> float | None:
    """Return the time of the last commit that this server got as a standby; None if it was none, or does not tell."""
    refusals = (
        psycopg.errors.FeatureNotSupported,
        psycopg.errors.InsufficientPrivilege,
        psycopg.errors.ObjectNotInPrerequisiteState,
    )
    with suppress(*refusals), conn.transaction():
        ((at,),) = conn.execute(statement("maintenance/rewinds/last_replayed"))
        return None if at is None else float(at)
    return None
