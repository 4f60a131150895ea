"""Replays: messages are copied from a sink's history to the outbox, and relays deliver them like any others.

Each step is one transaction that advances the replay's position and writes the messages up to it. A replay that is
killed therefore continues without a gap or a duplicate. Payloads never leave the database.

All functions raise the errors of `Database.query`.
"""

import math
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass
from datetime import datetime
from typing import Any, NamedTuple

from psycopg import Connection

from relay.admin import audit
from relay.basics.statements import statement
from relay.claims.ctid import Ids
from relay.database.connection import Database
from relay.database.decoding import time_of
from relay.errors import ActionRequired

BATCHES = 200
"""The number of history batches that one statement reads."""
STEP_MESSAGES = 2000
STEP_BYTES = 16 * 2**20
STEPS_A_SECOND = 5
"""The number of transactions per second that a rate-limited replay aims at, so that it writes evenly."""
POLL_INTERVAL_S = 0.02
LAST_ID = 2**63 - 1


class HistoryPosition(NamedTuple):
    """The position of a message in a sink's history: its batch number and its id. Positions sort in delivery order."""

    batch: int
    message: int


@dataclass
class Replay:
    """A replay and its progress: a row of `relay.replays`.

    A replay copies messages from the history of the sink `source` into the outbox for the sink `target`. `kind_like` (a
    LIKE pattern), `key`, `since` and `until` (delivery times, as text) select the messages. `command` is the command
    line that resumes the replay. `last_batch` is the last history batch to copy, or None if the replay seeds the
    target. `batch` and `message` are the current position, and `messages` is the number written so far.
    """

    id: int | None
    """None until `begin` has stored the replay."""
    source: str
    target: str
    command: str
    kind_like: str | None = None
    key: str | None = None
    since: str | None = None
    until: str | None = None
    last_batch: int | None = None
    batch: int = 0
    message: int = 0
    messages: int = 0

    @property
    def seeds(self) -> bool:
        """True if the replay seeds its target: it catches up with the source, and then gives the target its routes."""
        return self.last_batch is None


class ReplayStep(NamedTuple):
    """The messages that one transaction of a replay writes."""

    chosen: Sequence[HistoryPosition]
    end: HistoryPosition
    """The replay's position after this step."""


def unfinished(database: Database, target: str) -> Replay | None:
    """Return the unfinished replay into the sink `target`, or None."""
    rows = database.query(statement("history/replay/unfinished"), {"target": target})
    return Replay(*rows[0]) if rows else None


def begin(database: Database, replay: Replay) -> None:
    """Insert the replay into `relay.replays` and set its `id`. No message is copied yet.

    Until the replay ends, no day of its source's history is dropped.

    Raises:
        ActionRequired: another replay into its target has begun meanwhile.
    """
    rows = database.query(statement("history/replay/begin"), asdict(replay))
    if not rows:
        raise ActionRequired(f'another replay into sink "{replay.target}" has just begun; nothing was changed')
    replay.id = rows[0][0]


def abandon(database: Database, target: str) -> tuple[int, int] | None:
    """End the unfinished replay into the sink `target`. Return `(replay id, messages written)`, or None if none runs.

    The messages that it has written are still delivered.
    """
    with database.transaction() as conn:
        row = conn.execute(statement("history/replay/abandon"), {"target": target}).fetchone()
        audit.record(conn, 1 if row else 0)
    return row


def horizon(database: Database) -> int:
    """Return a batch number up to which the history is complete, so that a replay can safely read that far.

    Batches commit out of order, so this waits for the running settles, which may have drawn a lower number.
    """
    last_id: int = database.query(statement("claims/claims/last_id"))[0][0]
    settles = _running_settles(database)
    while settles:
        time.sleep(POLL_INTERVAL_S)
        settles &= _running_settles(database)
    return last_id


def _running_settles(database: Database) -> set[str]:
    return {row[0] for row in database.query(statement("claims/claims/writers"), {"tables": ["relay.history_batches"]})}


def history_start(database: Database, sink: str) -> datetime | None:
    """Return the time of the first delivery that the sink's history still has, or None if it is empty."""
    rows = database.query(statement("history/replay/history_start"), {"sink": sink})
    return time_of(rows[0][0]) if rows else None


def count(database: Database, replay: Replay) -> int:
    """Return the number of history messages that the replay has yet to write."""
    return sum(len(step.chosen) for step in steps(database.query, replay, replay.last_batch or LAST_ID))


def steps(
    query: Callable[..., list[tuple[Any, ...]]], replay: Replay, upto: int, max_messages: int = STEP_MESSAGES
) -> Iterator[ReplayStep]:
    """Yield the remaining steps of `replay` up to and including the history batch `upto`. Nothing is written.

    A step has at most `max_messages` messages, and ends early once it reaches `STEP_BYTES`. A step may be empty.
    `query` runs a statement and returns its rows.
    """
    end = HistoryPosition(replay.batch, replay.message)
    params = asdict(replay) | {"upto": upto, "batches": BATCHES}
    while True:
        positions: list[HistoryPosition] = []
        size = 0
        batches = query(statement("history/replay/choose"), params | end._asdict())
        for batch, batch_bytes, ids in batches:
            if ids:
                size += batch_bytes
            for message in ids:
                positions.append(HistoryPosition(batch, message))
                if len(positions) == max_messages:
                    yield ReplayStep(positions, positions[-1])
                    positions = []
                    size = batch_bytes
            end = HistoryPosition(batch + 1, 0)
            if size >= STEP_BYTES:
                yield ReplayStep(positions, end)
                positions = []
                size = 0
        if batches:
            yield ReplayStep(positions, end)
        if len(batches) < BATCHES:
            return


def write(
    conn: Connection[Any],
    replay: Replay,
    step: ReplayStep,
    *,
    undelivered: Sequence[tuple[str | None, int]] = (),
    finished: bool = False,
) -> None:
    """Copy the messages of `step` into the outbox and store the replay's new position, in the transaction of `conn`.

    This function updates `replay` before the commit, so the caller must reload it after a rollback.

    Args:
        undelivered: messages that the source has not delivered yet, to copy after those of the step. Each is
            `(ctid, id)`, with the ctid None for a dead one.
        finished: also mark the replay as finished.

    Raises:
        ActionRequired: another process has moved the replay on, or ended it.
    """
    message_count = len(step.chosen) + len(undelivered)
    progress = {
        "next_batch": step.end.batch,
        "next_message": step.end.message,
        "more": message_count,
        "finished": finished,
    }
    if not conn.execute(statement("history/replay/advance"), asdict(replay) | progress).rowcount:
        raise ActionRequired(f"replay {replay.id} was continued or abandoned by another process; this one has stopped")
    if message_count:
        ctids = [ctid for ctid, _ in undelivered if ctid]
        dead_ids = [row_id for ctid, row_id in undelivered if not ctid]
        params = {
            "batches": Ids(position.batch for position in step.chosen),
            "ids": Ids(position.message for position in step.chosen),
            "ctids": ctids,
            "dead": dead_ids,
        }
        conn.execute(statement("history/replay/copy"), asdict(replay) | params, prepare=False)
        if undelivered:
            conn.execute(statement("history/replay/count_copies"), params)
        audit.record(conn, message_count)
    replay.batch, replay.message = step.end
    replay.messages += message_count


def advance(
    database: Database, replay: Replay, upto: int, rate: float | None, on_progress: Callable[[int], None]
) -> int:
    """Copy the replay's messages up to the history batch `upto` into the outbox, and return their number.

    Each step is one transaction.

    Args:
        rate: the maximum number of messages per second. None means no limit.
        on_progress: called after each step with the number of messages in that step.

    Raises:
        ActionRequired: another process has moved the replay on, or ended it.
    """
    initial_count = replay.messages
    max_messages = min(math.ceil(rate / STEPS_A_SECOND), STEP_MESSAGES) if rate else STEP_MESSAGES
    for step in steps(database.query, replay, upto, max_messages):
        started = time.monotonic()
        with database.transaction() as conn:
            write(conn, replay, step)
        on_progress(len(step.chosen))
        if rate:
            time.sleep(max(0.0, started + len(step.chosen) / rate - time.monotonic()))
    return replay.messages - initial_count


def run(database: Database, replay: Replay, rate: float | None, on_progress: Callable[[int], None]) -> None:
    """Copy the rest of the replay's messages into the outbox, and mark it finished. For seeding, use `seed` instead.

    Args:
        rate: the maximum number of messages per second. None means no limit.
        on_progress: called after each step with the number of messages in that step.
    """
    advance(database, replay, replay.last_batch or 0, rate, on_progress)
    with database.transaction() as conn:
        write(conn, replay, ReplayStep((), HistoryPosition(replay.batch, replay.message)), finished=True)
