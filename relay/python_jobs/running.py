"""Reports this process's long jobs in `relay.running_jobs`, and stops those that an operator has cancelled.

No statement runs until a job has run for `LONG_JOB_S`. From then on, one statement per second reports all long jobs.
"""

import time
from collections.abc import Callable, Iterable
from itertools import count
from typing import Final

from relay.basics.statements import statement
from relay.claims.outcomes import describe_own_error
from relay.database.connection import Database
from relay.delivery.active import ClaimOrigin
from relay.runtime.log import log
from relay.runtime.timers import Interval
from sinks.runtime.scheduling.jobs import ScheduledCall
from sinks.runtime.scheduling.scheduler import Scheduler

LONG_JOB_S: Final = 1.0
"""The seconds after which a job is reported."""
REPORT_INTERVAL_S: Final = 1.0
REPORT_TTL_S: Final = 10.0
"""The seconds after which the jobs of a relay that has died are no longer listed."""
CLEANUP_INTERVAL_S: Final = 60.0
"""The seconds between two clean-ups, which delete the rows of relays that have died. Clean-ups are rare, because each
one also reads the old row versions that vacuum has not removed yet.
"""
MAX_TEXT_LENGTH: Final = 2000
"""The maximum length of a reported kind or key, in characters."""


class RunningJobs:
    """The long jobs of one relay. Only one thread may use it.

    Args:
        relay: the name of this relay.
        schedulers: returns each scheduler of the process, with the name of its sink.
    """

    def __init__(self, relay: str, schedulers: Callable[[], Iterable[tuple[str, Scheduler]]]) -> None:
        self._relay = relay
        self._schedulers = schedulers
        self._timer = Interval(REPORT_INTERVAL_S)
        self._cleanup = Interval(CLEANUP_INTERVAL_S)
        self._counter = count(1)
        self._numbers: dict[ScheduledCall, int] = {}
        """For each job of the last report, the number that identifies the job in `relay.running_jobs`."""
        self._is_failing = False

    def report(self, database: Database) -> None:
        """Report the long jobs if that is due, and stop the cancelled ones. Errors are only logged."""
        if not self._timer.fire():
            return
        try:
            self._report(database)
        except Exception as error:  # noqa: BLE001 - the same thread renews the leases
            if not self._is_failing:
                reason = describe_own_error(error)
                log.warning(
                    "running jobs were not reported", code="maintenance_failed", job="running_jobs", reason=reason
                )
            self._is_failing = True
        else:
            self._is_failing = False

    def _report(self, database: Database) -> None:
        cutoff = time.monotonic() - LONG_JOB_S
        owners = {
            call: (sink, scheduler)
            for sink, scheduler in self._schedulers()
            if scheduler.can_cancel
            for call in scheduler.old_calls(cutoff)
        }
        if not (owners or self._numbers):
            return
        previous_numbers = list(self._numbers.values())
        self._numbers = {call: self._numbers.get(call) or next(self._counter) for call in owners}
        cancelled_numbers = self._write(database, [sink for sink, _ in owners.values()], previous_numbers)
        for call, (sink, scheduler) in owners.items():
            if self._numbers[call] in cancelled_numbers and not call.is_cancelled:
                message = call.messages[0]
                log_fields = {"sink": sink, "kind": _storable_text(message.kind), "message_id": str(message.message_id)}
                log.warning("job was cancelled by an operator", code="job_cancelled", **log_fields)
                scheduler.cancel(call)
        if self._cleanup.fire():
            database.run(statement("delivery/running/delete_leftovers"))

    def _write(self, database: Database, sinks: list[str], previous_numbers: list[int]) -> set[int]:
        """Replace the rows of `previous_numbers` with the jobs in `_numbers`, and return the numbers of the cancelled
        jobs. `sinks` lists the sink of each job.
        """
        calls = list(self._numbers)
        now = time.monotonic()
        messages = [call.messages[0] for call in calls]
        ids = [call.messages[0].id if isinstance(call.origin, ClaimOrigin) else None for call in calls]
        keys = [None if message.key is None else _storable_text(message.key) for message in messages]
        jobs = {
            "numbers": list(self._numbers.values()),
            "reported": previous_numbers,
            "sinks": sinks,
            "ids": ids,
            "message_ids": [message.message_id for message in messages],
            "kinds": [_storable_text(message.kind) for message in messages],
            "keys": keys,
            "attempts": [message.attempts for message in messages],
            "seconds": [now - call.started for call in calls],
        }
        rows = database.query(
            statement("delivery/running/report"), {"relay": self._relay, "valid": REPORT_TTL_S, **jobs}
        )
        return {number for (number,) in rows}


def _storable_text(text: str) -> str:
    # A broker's record may contain a NUL or half of a surrogate pair, which PostgreSQL refuses.
    return text[:MAX_TEXT_LENGTH].replace("\0", "?").encode(errors="replace").decode()
