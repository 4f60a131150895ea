"""The end of holds: unparks the messages of a hold that has run out or was deleted."""

import random

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.log import log

MAX_MESSAGES = 1000
"""The maximum number of messages, and of keys, that one statement releases."""
MAX_HOLDS = 20
"""The maximum number of holds that one run works on."""


def ended_holds(database: Database) -> list[int]:
    """Return the ids of holds that are over, but still have a row or parked messages."""
    return [hold for (hold,) in database.query(statement("maintenance/maintenance/ended_holds"))]


def release_hold(database: Database, hold: int) -> int:
    """Unpark one batch of the messages and keys of the ended hold with this id. Return their number: 0 if none is left,
    or all are locked.
    """
    return sum(database.query(statement("admin/holds/release"), {"hold": hold, "most": MAX_MESSAGES})[0])


class HoldRelease(MaintenanceJob):
    """Unparks one batch of each ended hold."""

    name = "holds"
    interval_s = 0.5
    max_interval_s = 10.0  # While vacuum is held back, even a run that finds nothing reads dead index entries.

    def __init__(self, database: Database) -> None:
        super().__init__(database)
        self._previous_hold_count = 0

    def run(self) -> Result:
        holds = ended_holds(self.database)
        # Choose holds at random, so that holds whose rows are locked do not keep the others waiting.
        released = sum(release_hold(self.database, hold) for hold in random.sample(holds, min(len(holds), MAX_HOLDS)))
        has_more = len(holds) > MAX_HOLDS and len(holds) != self._previous_hold_count
        self._previous_hold_count = len(holds)
        return Result(released, next_run_s=0 if released or has_more else None)

    def log_failure(self, reason: str) -> None:
        log.warning("ended holds were not released", code="waiting_upkeep_failed", reason=reason)
