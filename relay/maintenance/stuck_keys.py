"""Retries of stuck keys in ordered sinks."""

from relay.claims.stuck_keys import unpark_due_keys
from relay.database.connection import Database
from relay.maintenance.job import MaintenanceJob, Result
from relay.maintenance.next_due import NextDue

MAX_KEYS = 500
"""The maximum number of keys that one run retries."""


class StuckKeyRetries(MaintenanceJob):
    """Unparks the first message of each stuck key whose backoff is over."""

    name = "stuck_keys"

    def __init__(self, database: Database, next_due: NextDue) -> None:
        super().__init__(database)
        self._next_due = next_due

    def run(self) -> Result:
        due = self._next_due
        return Result(unpark_due_keys(self.database, MAX_KEYS, due.due_from) if due.may_be_due else 0)
