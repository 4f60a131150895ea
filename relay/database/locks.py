"""Runs transactions that need strong locks without stalling the application.

A session that waits for a strong lock blocks all sessions behind it. So such a transaction waits 200 ms at most, rolls
back, and tries again seconds later. Writers lose at most a tenth of their time.
"""

import random
import time
from collections.abc import Callable
from typing import Any

from psycopg import Connection
from psycopg import errors as pg
from tenacity import RetryCallState, RetryError, Retrying, retry_if_exception, stop_after_delay

from relay.basics.statements import statement
from relay.database.bisection import bisect_batch
from relay.database.connection import Database
from relay.errors import ActionRequired
from relay.runtime.timers import period_s

LOCK_TIME_LIMIT_S = 60.0
"""The default time limit for all attempts together, in seconds."""
PAUSE_S = 2.0
"""The shortest pause between two attempts, in seconds."""
SHARE = 0.1
"""The largest fraction of the time that attempts may take: after a slow attempt, the pause is longer."""

NoticeCallback = Callable[[str], None]
"""A callback for progress messages, such as the sessions that hold a lock."""


def retry_for_locks[T](
    work: Callable[[], T],
    database: Database,
    on_notice: NoticeCallback,
    time_limit: float = LOCK_TIME_LIMIT_S,
    *,
    schema: str = "relay",
    harmless_s: Callable[[], float] = lambda: 0.0,
) -> T:
    """Call `work` until it gets its locks, and return its result.

    Args:
        work: runs one transaction on `database`, with a `lock_timeout` of 200 ms.
        time_limit: the time limit for all attempts, in seconds.
        schema: the schema of the tables that `work` locks.
        harmless_s: returns the seconds of the last attempt in which it blocked no writer.

    Raises:
        ActionRequired: the time ran out. The message names the sessions that hold the locks.
    """
    attempt_began = time.monotonic()

    def begin(_: RetryCallState) -> None:
        nonlocal attempt_began
        attempt_began = time.monotonic()

    def pause_s(state: RetryCallState) -> float:
        blocked_s = time.monotonic() - attempt_began - harmless_s()
        backoff_s = period_s(blocked_s, SHARE, shortest_s=PAUSE_S) * random.uniform(1.0, 1.25)
        # The last attempt comes at the time limit.
        return min(backoff_s, max(time_limit - (state.seconds_since_start or 0.0), PAUSE_S))

    attempts = Retrying(
        retry=retry_if_exception(_is_lock_conflict),
        wait=pause_s,
        stop=stop_after_delay(time_limit),
        before=begin,
        before_sleep=lambda _: on_notice(f"waiting for locks, held by: {holders(database, schema)}"),
    )
    try:
        return attempts(work)
    except RetryError as error:
        raise ActionRequired(
            f"no lock within {time_limit:g} s, nothing was changed. Locks are held by: {holders(database, schema)}. "
            "End the sessions that are not relays, or try again when they have finished. "
            "If relays keep holding the locks, stop them until this command is done"
        ) from error.last_attempt.exception()


def in_pieces[T, R](
    database: Database, work: Callable[[Connection[Any], list[T]], R], rows: list[T], *, seconds: float
) -> list[R]:
    """Run `work` on rows without waiting for other transactions, such as an open one that writes the same dedupe_key.

    Each piece is a transaction. A piece that meets a lock is split in half, and a single row that meets one is skipped.

    Args:
        seconds: the time limit for finding the locked rows. Rows that are not done by then are skipped.

    Returns:
        The result of `work` for each piece that succeeded.
    """

    def run_piece(piece: list[T]) -> R:
        with database.transaction() as conn:
            conn.execute(statement("database/database/brief_lock_wait"))
            return work(conn, piece)

    return bisect_batch(rows, run_piece, _is_lock_conflict, seconds).results


def holders(database: Database, schema: str = "relay") -> str:
    """Return a description of the sessions that hold locks on tables of the schema."""
    rows = database.query(statement("database/database/lock_holders"), {"schema": schema})
    return ", ".join(f"process {pid} ({name}, {state})" for pid, name, state in rows) or "nobody any more"


def _is_lock_conflict(error: BaseException) -> bool:
    return isinstance(error.__cause__, pg.LockNotAvailable | pg.DeadlockDetected)
