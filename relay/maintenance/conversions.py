"""Moves the messages of a sink that `relay apply` has made ordered to their shards.

An unordered sink has all its messages in shard 0, and new messages of their keys must not overtake them. So the
transaction that makes the sink ordered also halts it, and marks it as `converting`. The command then moves the
messages, and ends the halt. Every relay that sees the mark does the same, because the command may have died.

Messages that a relay is sending meanwhile stay in shard 0. Waiting for them would stop the sink during a long job.
"""

import time
from collections.abc import Iterator

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.database.pages import page_ranges
from relay.maintenance.job import MaintenanceJob, Result

TABLES = {
    "relay.outbox": "maintenance/conversions/move_messages",
    "relay.dead": "maintenance/conversions/move_dead",
}
RESCAN_WAIT_S = 0.1
"""Seconds between two scans. A scan may have found only messages that another transaction has locked."""


def converting_sinks(database: Database) -> list[str]:
    """Return the names of the sinks whose conversion is unfinished."""
    return [name for (name,) in database.query(statement("maintenance/conversions/list"))]


def convert(database: Database, sink: str) -> None:
    """Finish the conversion of a sink. This waits for the transactions that have locked one of its messages."""
    for wait_s in _steps(database, sink):
        time.sleep(wait_s)


def _steps(database: Database, sink: str) -> Iterator[float]:
    """Run the conversion one statement at a time. Yield the seconds to wait before the next one."""
    for table, name in TABLES.items():
        # The last scan must find nothing, because a concurrent update can put a row into a page that is done.
        while True:
            found = 0
            for page_range in page_ranges(database, table):
                rows = database.query(statement(name), {"sink": sink, **page_range})
                if not rows:
                    return
                found += rows[0][0]
                yield 0.0
            if not found:
                break
            yield RESCAN_WAIT_S
    database.run(statement("maintenance/conversions/end"), {"sink": sink})


class Conversions(MaintenanceJob):
    """Finishes the conversions, one statement in each run."""

    name = "conversions"

    def __init__(self, database: Database) -> None:
        super().__init__(database)
        self._steps: Iterator[float] | None = None

    def run(self) -> Result:
        if self._steps is None:
            if not (sinks := converting_sinks(self.database)):
                return Result(next_run_s=1.0)
            self._steps = _steps(self.database, sinks[0])
        if (wait_s := next(self._steps, None)) is not None:
            return Result(next_run_s=wait_s)
        self._steps = None
        return Result(freed=1, next_run_s=0)

    def skip(self) -> Result:
        # Somebody else has finished. The progress must not count for a later conversion of the same sink.
        self._steps = None
        return Result()
