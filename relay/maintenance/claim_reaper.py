"""Reaping: ends claims whose lease has run out, so that another worker can claim their messages."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from relay.basics.statements import statement
from relay.claims.ctid import lock_ids
from relay.database.connection import Database
from relay.database.scans import NO_FLOORS
from relay.maintenance.floors import Floors
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.log import log
from relay.telemetry.metrics import Metrics

MAX_CLAIMS = 50
"""The maximum number of claims that one run reaps."""
GRACE_S = 7.0
"""Seconds without reaping after a reconnect. A database outage lets the leases of live relays run out too. Their
workers are back within this time, and end their claims without counting an attempt or sending a message twice.
"""
REASON = "the relay that held it was gone for longer than the lease"


class ReapedClaim(NamedTuple):
    """A claim that was ended because its lease had run out."""

    sink: str
    worker: str
    messages: int


def reap(database: Database, floors: Mapping[str, Any] = NO_FLOORS) -> ReapedClaim | None:
    """End one claim whose lease has expired, and return it. Return None if no lease has expired.

    The claim's messages become due again, and are in doubt. Each message counts one more attempt and one more crash.
    Without `floors`, the search reads the whole table.
    """
    with database.transaction() as conn:
        row = conn.execute(statement("maintenance/maintenance/lock_expired_claim"), floors, binary=True).fetchone()
        if row is None:
            return None
        token, sink, shards, counts, worker, ids = row
        shard_counts = zip(shards or [0], counts or [len(ids)], strict=True)
        shard_of = [shard for shard, count in shard_counts for _ in range(count)]
        params = {"token": token, "reason": REASON, "ctids": lock_ids(conn, sink, ids, shard_of)}
        conn.execute(statement("maintenance/maintenance/reap_rows"), params)
        conn.execute(statement("claims/settle/end_claim"), {"token": token})
    return ReapedClaim(sink, worker, len(ids))


class Reaper(MaintenanceJob):
    """Reaps expired claims, and logs and counts each."""

    name = "reaper"
    interval_s = 0.5

    def __init__(self, database: Database, metrics: Metrics, floors: Floors | None = None) -> None:
        super().__init__(database)
        self._metrics = metrics
        self._floors = floors or Floors(database)
        self._connections = max(database.connections, 1)
        self._has_paused = False

    def skip(self) -> Result:
        # Pause after a reconnect, but never twice in a row. Otherwise an unstable connection could prevent all reaping.
        if self.database.connections != self._connections and not self._has_paused:
            self._has_paused = True
            return Result(next_run_s=GRACE_S)
        self._connections = self.database.connections
        self._has_paused = False
        return Result()

    def run(self) -> Result:
        self._floors.connect()
        if (pause := self.skip()).next_run_s is not None:
            return pause
        freed = 0
        for _ in range(MAX_CLAIMS):
            if (claim := reap(self.database, self._floors.params)) is None:
                return Result(freed)
            freed += claim.messages
            self._metrics.reaped.labels(claim.sink).inc(claim.messages)
            log.warning(
                "claim reaped: its relay was killed, for example for memory, or lost the database",
                code="claim_reaped",
                sink=claim.sink,
                owner=claim.worker,
                count=claim.messages,
                see="relay docs operations/troubleshooting.md#relayclaimslost",
            )
        return Result(freed, next_run_s=0)
