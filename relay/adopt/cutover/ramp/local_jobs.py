"""The results of jobs in a local sink. Its delivery is a job's success, so the unfinished ones are in the outbox."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence

from relay.adopt.cutover.ramp.jobs import MovedJob
from relay.basics.statements import statement
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from sinks.receipts import JobResult


def runs_jobs(sink: SinkSettings) -> bool:
    """Return whether a sink runs the jobs itself."""
    return sink.type == "local"


def unfinished_jobs(
    database: Database, adoption: str, sink: str, now: float, steps: Sequence[float] = (), *, with_dead: bool = False
) -> list[MovedJob]:
    """Return the moved jobs that are due, run or wait for a retry, the oldest first. Raises as `Database.query` does.

    Args:
        steps: the times at which the periods begin by which jobs are counted, in seconds since 1970 like `now`.
    """
    params = {"adoption": adoption, "sink": sink, "now": now, "with_dead": with_dead}
    return [
        MovedJob(
            due_at, outbox_id, message_id, kind, None, None, max(bisect_left(steps, due_at) - 1, 0),
            JobResult(state, error or "it waits or runs"),
        )
        for due_at, outbox_id, message_id, kind, state, error in database.query(
            statement("adopt/cutover/ramp/local_jobs"), params
        )
    ]  # fmt: skip
