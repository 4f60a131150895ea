"""Ask for the state of a job by its id, as far as the outbox and the history know it."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Literal, get_args
from uuid import UUID

from relay.basics.statements import statement
from relay.errors import InvalidMessage
from relay.write import checks
from relay.write.connections import Rows, SqlCall, run_async, run_sync

State = Literal[
    "dead", "running", "retrying", "waiting", "scheduled", "cancelled", "expired", "sent", "done", "unknown"
]
"""The states of a job. If a job's state differs between sinks, the state that comes first here is reported."""


@dataclass(frozen=True, slots=True)
class JobState:
    """The result of `job_state`."""

    state: State = "unknown"
    """One of "scheduled", "waiting", "running", "retrying", "dead", "expired", "cancelled", "done", "sent", "unknown".

    With several sinks, the state is "dead" if any copy is dead. Otherwise it is the state of the copy that is furthest
    from completion.
    """
    attempts: int = 0
    """The number of attempts that have failed."""
    run_at: datetime | None = None
    """The time of the next run, or None if the job is not scheduled for a specific time."""
    sinks: Mapping[str, State] = field(default_factory=dict)
    """The state in each sink that knows the job."""


def job_state(conn: Any, message_id: UUID | str) -> JobState:
    """Return the state of a job, given the id that `enqueue` returned.

    No transaction is required. If `conn` has an open transaction, the result includes its uncommitted changes.

    A job is "running" while a relay has claimed it, which may be shortly before the job starts. After a job has left
    the outbox, only a sink with a `history` remembers it. The job is then "done", or "sent" if it went to a broker,
    where it may still be waiting. Without a history, the job is "unknown". A job is also "unknown" if it was replaced,
    or if it was cancelled and has stopped.

    Args:
        conn: a synchronous connection that `publish` takes. For an asynchronous one, use `ajob_state`.
        message_id: the job's id. Ids from other sources, such as `publish` or an `INSERT`, are not indexed. For such an
            id, the search covers only 10,000 pending messages, 10,000 dead messages, and the newest 1,000 batches of
            the history.

    Raises:
        InvalidMessage: `message_id` is not a UUID.
    """
    return _state_of(run_sync(conn, [_call(message_id)], require_transaction=False)[0])


async def ajob_state(conn: Any, message_id: UUID | str) -> JobState:
    """The form of `job_state` for an asynchronous connection, and for Django's in async code."""
    return _state_of((await run_async(conn, [_call(message_id)], require_transaction=False))[0])


def _call(message_id: object) -> SqlCall:
    if message_id is None:
        raise InvalidMessage("message_id: expected a UUID, got None, which enqueue returns for a duplicate")
    params = {"message_id": checks.message_id_of(message_id, "message_id")}
    return SqlCall(statement("write/write/job_state"), params, returns_rows=True)


def _state_of(rows: Rows) -> JobState:
    if not rows:
        return JobState()
    _, state, attempts, seconds = min(rows, key=lambda row: get_args(State).index(row[1]))
    run_at = None if seconds is None else datetime.fromtimestamp(seconds, UTC)
    return JobState(state, attempts, run_at, {row[0]: row[1] for row in rows})
