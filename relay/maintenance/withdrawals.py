"""Follow-up of messages that were withdrawn (cancelled, delayed, replaced or expired) from a stuck key."""

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.log import log

MAX_MESSAGES = 1000
"""The maximum number of withdrawn messages that one run handles."""


def wake_keys(database: Database) -> int:
    """End the backoff of stuck keys whose first message was withdrawn. Return the number of withdrawals handled."""
    return database.run(statement("maintenance/maintenance/wake_keys"), {"messages": MAX_MESSAGES})


class Withdrawals(MaintenanceJob):
    """Ends the backoff of a stuck key whose first message was cancelled, delayed, replaced or expired."""

    name = "withdrawals"
    interval_s = 0.5
    max_interval_s = 10.0  # While vacuum is held back, even a run that finds nothing reads dead index entries.

    def run(self) -> Result:
        handled = wake_keys(self.database)
        return Result(handled, next_run_s=0 if handled else None)

    def log_failure(self, reason: str) -> None:
        log.warning("keys of withdrawn messages were not woken", code="waiting_upkeep_failed", reason=reason)
