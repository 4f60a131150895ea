"""Retention of the history of delivered messages, which has one partition for each sink and day."""

from __future__ import annotations

from relay.basics.statements import statement
from relay.errors import ActionRequired
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.log import log

BACKLOG_INTERVAL_S = 2.0
"""Seconds between runs while more partitions are to be created or dropped."""


class HistoryRetention(MaintenanceJob):
    """Creates partitions for the coming days, and drops those that are older than their sink's `history`."""

    name = "history_retention"
    interval_s = 60.0
    _refusal: str | None = None

    def run(self) -> Result:
        try:
            ((has_more,),) = self.database.query(statement("maintenance/history_partitions"))
            self._refusal = None
        except ActionRequired as error:
            if str(error) != self._refusal:
                self._refusal = str(error)
                self.log_failure(self._refusal)
            # An event trigger may refuse the DDL for days, and payloads must not be kept for that long.
            ((has_more,),) = self.database.query(statement("history/prune"))
        return Result(next_run_s=BACKLOG_INTERVAL_S if has_more else None)

    def log_failure(self, reason: str) -> None:
        log.warning("retention of the history failed", code="history_upkeep_failed", reason=reason)
