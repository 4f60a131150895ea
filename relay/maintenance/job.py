"""The base class of periodic jobs."""

from abc import ABC, abstractmethod
from typing import ClassVar, NamedTuple

from relay.database.connection import Database
from relay.runtime.log import log
from relay.runtime.timers import period_s

MAX_TIME_SHARE = 0.05
"""The largest fraction of the time that a job with `max_interval_s` may spend on runs that leave no work."""


class Result(NamedTuple):
    """The result of one run of a job."""

    freed: int = 0
    """The number of messages or keys that workers may now claim. If there are any, the workers are woken."""
    next_run_s: float | None = None
    """Seconds until the next run, overriding the job's interval. 0 means that the run left work undone."""


class MaintenanceJob(ABC):
    """A periodic job. One run does a bounded amount of work, so that the other jobs get their turn."""

    name: ClassVar[str]
    """The job's name in the log."""
    interval_s: ClassVar[float] = 0.0
    """Minimum seconds between two runs. 0: the job runs in every round of maintenance."""
    max_interval_s: ClassVar[float | None] = None
    """If set, slow runs stretch the interval up to this many seconds; see `MAX_TIME_SHARE`."""

    def __init__(self, database: Database) -> None:
        self.database = database

    @abstractmethod
    def run(self) -> Result:
        """Do one batch of work. Raises as `Database.query` does."""

    def skip(self) -> Result:
        """Called instead of `run` when the maintenance poll has shown that there is no work."""
        return Result()

    def interval_after(self, took_s: float) -> float:
        """Return the seconds until the next run, after one that took `took_s` seconds and left no work."""
        if self.max_interval_s is None:
            return self.interval_s
        return period_s(took_s, MAX_TIME_SHARE, shortest_s=self.interval_s, longest_s=self.max_interval_s)

    def log_failure(self, reason: str) -> None:
        """Log the first of a series of failed runs. Jobs that have a log code of their own override this."""
        log.warning("maintenance job failed", code="maintenance_failed", job=self.name, reason=reason)
