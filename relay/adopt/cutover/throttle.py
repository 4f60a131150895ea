"""Slows a mover down while the library's own workers run, and records the sessions that use the native table.

Native workers must skip the rows that a batch has locked, or wait for them. So while they run, a relay takes small
batches, and pauses between them. At a share below 100, workers are assumed to run. At 100, they are detected from the
table's statistics, because few libraries register their workers. Relays count their own updates and deletes in
`relay.own_changes`, and attribute all other changes to workers.
"""

import math
import time
from typing import Any, Final

import psycopg
from psycopg.sql import SQL

from relay.adopt.polling.transfer import Batch
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database
from relay.runtime.log import log
from relay.runtime.timers import Interval

MAX_BATCHES_PER_S: Final = 33
"""The maximum number of small batches per second. A rate that would need more gets larger batches instead."""
POLL_INTERVAL_S: Final = 0.25
QUIET_S: Final = 15.0
"""Seconds without a change by native workers after which they count as stopped. Statistics can lag by 10 s."""
FIRST_VERSION_WITH_STATS_FLUSH: Final = 150_000
"""The first `server_version` of PostgreSQL in which a session can flush its statistics at a commit."""


class Throttle:
    """Detects the native workers of one adoption, and limits a mover's batch size and rate while they run."""

    def __init__(self, adoption: AdoptionSettings) -> None:
        schema, table = adoption.adapter.table
        self.rate: int | None = None
        """The current limit in jobs per second, not counting jobs with a head start; None: no limit."""
        self.is_alone = False
        """True if no native workers run. False if they do, or if that is unknown."""
        self._name = adoption.name
        self._shared_rate = adoption.shared_rate or None
        self._has_workers = not adoption.is_bridge
        self._small_batch = _small_batch(adoption)
        self._names = {"schema": schema, "table": table, "native": f"{schema}.{table}"}
        self._relations: list[int] = []
        self._unreported = 0
        self._changes = math.inf
        self._worker_changes = 0
        self._quiet_at = 0.0
        self._poll = Interval(POLL_INTERVAL_S)

    def detect(self, conn: psycopg.Connection[Any], share: int) -> None:
        """Set `rate` to the adoption's `shared_rate` if native workers seem to run, else to None.

        They are assumed to run at a `share` of 1 to 99 percent. At 100, the table's statistics decide, which needs
        PostgreSQL 15. Call this before a batch, in its transaction.
        """
        if share < 100 or not self._has_workers or conn.info.server_version < FIRST_VERSION_WITH_STATS_FLUSH:
            self._relations = []
            self._poll.restart(0)
        elif self._poll.is_due():
            self._read_counts(conn)
        if self._relations:
            ((self._unreported,),) = conn.execute(
                statement("adopt/cutover/throttle/unreported"), {"relations": self._relations}
            )
        workers_run = time.monotonic() < self._quiet_at if share == 100 else share > 0
        knows_if_workers_run = bool(self._relations) or not self._has_workers
        self.is_alone = share == 100 and knows_if_workers_run and not workers_run
        self._set_rate(self._shared_rate if workers_run else None)

    def note_move(self, conn: psycopg.Connection[Any]) -> None:
        """Count this transaction's changes of the native table in `relay.own_changes`, if statistics are in use.

        Otherwise `detect` would attribute the changes to native workers. Call this after the last change.
        """
        if self._relations:
            count = SQL(statement("adopt/cutover/throttle/count")).format(
                unreported=SQL(statement("adopt/cutover/throttle/unreported"))
            )
            conn.execute(count, {**self._names, "relations": self._relations, "before": self._unreported})

    def limit(self, jobs: int, last: Batch) -> int:
        """Return the number of jobs for the next batch, never more than `jobs`.

        Without a `rate`, the result is `jobs`. Otherwise it is the largest of the library's `small_batch`, `rate //
        MAX_BATCHES_PER_S`, and twice the number of jobs with a head start in the `last` batch. Native workers do not
        see such jobs, so locking them causes no contention.
        """
        if self.rate is None:
            return jobs
        return min(jobs, max(self._small_batch, self.rate // MAX_BATCHES_PER_S, 2 * last.reserved))

    def pause(self, batch: Batch, took_s: float) -> float:
        """Return the seconds to wait, to keep to `rate`, after a batch that took `took_s` seconds."""
        return 0.0 if self.rate is None else max(0.0, (batch.moved - batch.reserved) / self.rate - took_s)

    def _set_rate(self, rate: int | None) -> None:
        if rate is not None and self.rate is None:
            log.info("relay makes way for native workers", code="making_way", adoption=self._name, shared_rate=rate)
        elif rate is None and self.rate is not None:
            log.info("relay no longer makes way for native workers", code="making_way_ended", adoption=self._name)
        self.rate = rate

    def _read_counts(self, conn: psycopg.Connection[Any]) -> None:
        # Read the total first. A relay's commit between the two reads then cannot be mistaken for a worker's changes.
        ((self._relations, changes, _),) = conn.execute(statement("adopt/cutover/throttle/counts"), self._names)
        ((relay_changes,),) = conn.execute(statement("adopt/cutover/throttle/own_changes"), self._names)
        worker_changes = changes - relay_changes
        if changes < self._changes:  # The first read, or the statistics were reset.
            self._worker_changes = min(worker_changes, 0)
        if worker_changes > self._worker_changes:
            self._worker_changes = worker_changes
            self._quiet_at = time.monotonic() + QUIET_S
        self._changes = changes
        self._poll.restart()


def _small_batch(adoption: AdoptionSettings) -> int:
    """Return the number of jobs per batch while native workers run: normally the library's `small_batch`.

    At a low `shared_rate` it is smaller, so that the pause after a batch is about a third of the head start at most.
    """
    library = adoption.adapter
    if not adoption.head_start:
        return library.small_batch
    return min(library.small_batch, math.ceil(adoption.shared_rate * adoption.head_start / 3))


def record_native_use(database: Database, adoption: AdoptionSettings) -> None:
    """Store which sessions other than relays use the native table now, and the table's count of inserts.

    The gates and `status.find_leaks` read these records. Raises as `Database.query` does.
    """
    schema, table = adoption.adapter.table
    for name in ("adopt/cutover/throttle/sessions", "adopt/cutover/throttle/inserts"):
        sql = statement(name).format(counts=statement("adopt/cutover/throttle/counts"))
        database.run(sql, {"adoption": adoption.name, "schema": schema, "table": table})
