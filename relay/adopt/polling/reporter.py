"""Logs a mover's problems with few repetitions, and registers its table as a source table."""

from collections.abc import Collection
from typing import Final

from relay.adopt.polling.transfer import Transfer
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.runtime.log import log
from relay.runtime.timers import Interval

ERROR_LOG_INTERVAL_S: Final = 60.0


def first_command(name: str, adoption: AdoptionSettings | None) -> str:
    """Return the command that starts a cut-over."""
    starts_itself = adoption and adoption.cutover and adoption.cutover.auto_start
    return f"relay cutover set {name} 10" if starts_itself else f"relay cutover start {name}"


def not_started_notice(adoption: AdoptionSettings) -> str:
    return (
        f"no rows move until its cut-over has a percentage: run {first_command(adoption.name, adoption)}. For a "
        "permanent bridge, see relay docs start/bridge.md"
    )


class Reporter:
    def __init__(self, database: Database, transfer: Transfer, sinks: Collection[SinkSettings]) -> None:
        self._database = database
        self._transfer = transfer
        self._adoption = transfer.adoption
        self._sinks = sinks
        self._is_registered = self._is_taken = self._has_logged_not_started = False
        self._problem: str | None = None
        self._repeat_timer = Interval(ERROR_LOG_INTERVAL_S)

    def register_table(self, share: int, *, is_taken: bool) -> None:
        """Record that the table feeds the relay, so that checks fail if no relay polls it any more."""
        is_current = self._is_registered and is_taken == self._is_taken
        if is_current or not share:
            return
        adoption = self._adoption
        row = {"table": ".".join(adoption.adapter.table), "adoption": adoption.name, "sink": adoption.sink}
        params = {**row, "is_permanent": adoption.is_bridge, "is_taken": is_taken}
        self._database.run(statement("admin/source_tables/note_adoption"), params)
        if not self._is_registered:
            self._transfer.log_risks(self._sinks)
        self._is_registered = True
        self._is_taken = is_taken

    def log_not_started(self) -> None:
        if not self._has_logged_not_started:
            self._has_logged_not_started = True
            reason = not_started_notice(self._adoption)
            log.warning("rows wait", code="cutover_not_started", adoption=self._adoption.name, reason=reason)

    def log_problem(self, problem: str | None) -> None:
        if problem is None and self._problem is not None:
            log.info("adoption works again", code="adoption_recovered", adoption=self._adoption.name)
        elif problem is not None and (problem != self._problem or self._repeat_timer.is_due()):
            self._repeat_timer.restart()
            log.error("jobs are not moved", code="adoption_failed", adoption=self._adoption.name, reason=problem)
        self._problem = problem
