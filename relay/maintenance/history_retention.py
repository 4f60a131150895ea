"""Retention of the history of delivered messages."""

from relay.basics.statements import statement
from relay.errors import ActionRequired
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.log import log

BACKLOG_INTERVAL_S = 0.1
"""Seconds between runs while expired batches remain. A run deletes 1,000, and must keep up with all settles."""


class HistoryRetention(MaintenanceJob):
    """Deletes the batches, and drops the daily tables, that are older than their sink's `history`."""

    name = "history_retention"
    interval_s = 60.0
    _last_error: str | None = None

    def run(self) -> Result:
        try:
            ((has_more,),) = self.database.query(statement("maintenance/maintenance/history_partitions"))
            self._last_error = None
        except ActionRequired as error:
            if str(error) != self._last_error:
                self._last_error = str(error)
                self.log_failure(self._last_error)
            # Delete rows instead. An event trigger may refuse the DDL for days, and payloads must not stay that long.
            ((has_more,),) = self.database.query(statement("maintenance/history/prune"))
        return Result(next_run_s=BACKLOG_INTERVAL_S if has_more else None)

    def log_failure(self, reason: str) -> None:
        log.warning("retention of the history failed", code="history_upkeep_failed", reason=reason)
