"""The results of a local sink's jobs. A job is delivered when it succeeds, so unfinished jobs are in the outbox."""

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
        steps: the start times of the ramp's steps, in seconds since 1970 like `now`.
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
