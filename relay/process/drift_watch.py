"""Compares this relay's configuration with the database, and reports differences in the log and the registration."""

from typing import Any

from relay.admin.drift import find_drift
from relay.maintenance.job import MaintenanceJob, Result
from relay.process.context import Context
from relay.process.supervisor import Supervisor
from relay.runtime.log import log
from relay.runtime.timers import Interval

INTERVAL_S = 30.0
"""Seconds between two comparisons."""
DRIFTING_INTERVAL_S = 5.0
"""The shorter interval that applies while there is a difference."""
LOG_INTERVAL_S = 600.0


class DriftWatch(MaintenanceJob):
    """Checks for configuration drift at startup, after each reload, and periodically."""

    name = "drift"

    def __init__(self, context: Context, supervisor: Supervisor) -> None:
        super().__init__(context.maintenance)
        self._relay_name = context.relay_name
        self._supervisor = supervisor
        self._compared_settings = supervisor.settings
        self._timer = Interval(INTERVAL_S)
        self._log_timer = Interval(LOG_INTERVAL_S)
        self._last_drift_text = ""
        self.report: dict[str, Any] | None = None
        """The fields of the last `Drift`."""

    def run(self) -> Result:
        settings = self._supervisor.settings
        if settings is self._compared_settings and not self._timer.is_due():
            return Result()
        drift = find_drift(self.database, settings, self._relay_name)
        drift_text = drift.text()
        if drift_text and (drift_text != self._last_drift_text or self._log_timer.is_due()):
            log.warning("configuration is not in effect", code="config_not_applied", reason=drift_text)
            self._log_timer.restart()
        self.report = drift.model_dump(exclude_defaults=True)
        self._compared_settings = settings
        self._last_drift_text = drift_text
        self._timer.restart(DRIFTING_INTERVAL_S if drift_text else INTERVAL_S)
        return Result()
