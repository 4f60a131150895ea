"""Promotion: makes scheduled messages, and those that wait for a retry, ready once their `run_at` has come."""

import math

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.maintenance.job import MaintenanceJob, Result
from relay.maintenance.next_due import NextDue

MAX_MESSAGES = 1000
"""The maximum number of messages that one run promotes in the order of their `run_at`."""
EXTRA_MESSAGES_PER_SINK = 200
"""After a full batch, a run promotes this many more messages per sink, so that one sink cannot starve the others."""


def promote(database: Database, messages: int = MAX_MESSAGES, due_from: float = -math.inf) -> int:
    """Make up to `messages` messages claimable whose `run_at` lies between `due_from` and now. Return their number."""
    return database.run(statement("maintenance/maintenance/promote"), {"messages": messages, "due_from": due_from})


class Promoter(MaintenanceJob):
    """Makes one batch of scheduled or retrying messages claimable, once their `run_at` has passed."""

    name = "promoter"

    def __init__(self, database: Database, next_due: NextDue) -> None:
        super().__init__(database)
        self._next_due = next_due

    def run(self) -> Result:
        due_from = self._next_due.due_from
        promoted = promote(self.database, MAX_MESSAGES, due_from) if self._next_due.may_be_due else 0
        if promoted < MAX_MESSAGES:
            return Result(promoted)
        promoted += self.database.run(
            statement("maintenance/maintenance/promote_each_sink"),
            {"each": EXTRA_MESSAGES_PER_SINK, "due_from": due_from},
        )
        return Result(promoted, next_run_s=0)
