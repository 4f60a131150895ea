"""Retention of the ledger, which records the deliveries of a cut-over for `relay verify`."""

from relay.basics.statements import statement
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.log import log

MAX_ROWS = 10_000
"""The maximum number of rows that one run deletes."""
BACKLOG_INTERVAL_S = 2.0
"""Seconds between runs while more rows are to be deleted."""


class LedgerRetention(MaintenanceJob):
    """Creates the ledger's partitions for the coming days, and removes what no running cut-over needs."""

    name = "ledger_retention"
    interval_s = 60.0

    def run(self) -> Result:
        self.database.run(statement("maintenance/maintenance/ledger_partitions"))
        ((deleted,),) = self.database.query(statement("maintenance/maintenance/prune_ledger"), {"rows": MAX_ROWS})
        return Result(next_run_s=BACKLOG_INTERVAL_S if deleted >= MAX_ROWS else None)

    def log_failure(self, reason: str) -> None:
        log.warning("retention of the ledger failed", code="ledger_upkeep_failed", reason=reason)
