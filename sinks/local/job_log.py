"""Logs the end of each job, if `log_jobs` is set."""

from typing import Any

from sinks import base
from sinks.basics.events import Events
from sinks.runtime.scheduling.jobs import CANCELLED

log = Events("sinks.local")


def log_end(outcome: base.Outcome, seconds: float, is_last_attempt: bool, **fields: Any) -> None:
    """Log a job's outcome and duration. `fields` identify the job and its attempt."""
    name = _outcome_label(outcome, is_last_attempt)
    log.info("job ended", code="job_ended", **fields, outcome=name, duration_seconds=round(seconds, 6))


def _outcome_label(outcome: base.Outcome, is_last_attempt: bool) -> str:
    match outcome:
        case base.Delivered():
            return "done"
        case base.Reject():
            return "cancelled" if outcome == CANCELLED else "dead"
        case base.Retry(counted=True):
            return "dead" if is_last_attempt else "failed"
        case _:
            return "postponed"
