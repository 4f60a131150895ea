"""Messages of adopted jobs are written to the outbox. One that the database refuses stops no other."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple
from uuid import UUID

import psycopg
from psycopg import errors as pg
from psycopg.sql import SQL

from relay.adopt.jobs import Content, Job
from relay.adopt.way_back import saving
from relay.config.adoptions import AdoptionSettings
from relay.statements import statement

MOST_ATTEMPTS: Final = 2**31 - 2

GUILTY: Final = (
    psycopg.DataError,
    psycopg.IntegrityError,
    pg.ProgramLimitExceeded,
    pg.StatementTooComplex,
    UnicodeError,
)
"""What the database, or the way to it, says of a job that no message can be made of."""


class Course(NamedTuple):
    """How far a cut-over is."""

    share: int = 100
    """Percentage of the jobs that move."""
    may_return: bool = False
    """Whether messages keep what makes jobs of them again, and enter the ledger."""
    shadow: bool = False
    """Whether the messages are copies of jobs that stay."""


ALL: Final = Course()


class Move(NamedTuple):
    """A job and its message."""

    job: Job
    content: Content
    message_id: UUID


class _Unrouted(Exception):
    """No route matches some of the messages."""

    def __init__(self, message_ids: set[UUID]) -> None:
        self.message_ids = message_ids


def write(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, moves: list[Move], course: Course
) -> Iterator[tuple[UUID, str]]:
    """Insert messages; answers those that could not be, with the reason."""
    if not moves:
        return
    try:
        with conn.transaction():
            unrouted = _insert(conn, adoption, moves, course)
            if unrouted:
                raise _Unrouted(unrouted)
    except _Unrouted as error:
        yield from ((message_id, "no route matches its kind") for message_id in error.message_ids)
        yield from write(conn, adoption, [one for one in moves if one.message_id not in error.message_ids], course)
    except GUILTY as error:
        half = len(moves) // 2
        if half:
            yield from write(conn, adoption, moves[:half], course)
            yield from write(conn, adoption, moves[half:], course)
        else:
            yield moves[0].message_id, f"the database refuses its message: {words_of(error)}"


def _insert(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, moves: Sequence[Move], course: Course
) -> set[UUID]:
    columns: dict[str, Any] = {
        "sink": adoption.sink,
        "kind": [one.content.kind for one in moves],
        "key": [one.content.key for one in moves],
        "payload": [one.content.payload for one in moves],
        "body": [one.content.body for one in moves],
        "headers": [_headers(adoption, one) for one in moves],
        "message_id": [one.message_id for one in moves],
        "run_at": [one.job.run_at for one in moves],
        "attempts": [min(max(one.job.attempts, 0), MOST_ATTEMPTS) for one in moves],
        "max_attempts": [one.job.max_attempts for one in moves],
        "ids": [one.job.id for one in moves],
        "adoption": adoption.name,
        "ledger": course.may_return,
        "save": course.may_return and not course.shadow,
    }
    insert = SQL(statement("adopt/insert")).format(save=saving(conn, adoption.at, needed=columns["save"]))
    return {message_id for (message_id,) in conn.execute(insert, columns)}


def message_headers(adoption: AdoptionSettings, job: Job, content: Content) -> dict[str, Any]:
    """The job's own, its queue, what its translator adds, and where it is from."""
    queue = {} if job.queue is None else {"queue": job.queue}
    ours = {"adopted_from": adoption.name, "native_id": job.id}
    # Headers that begin so are instructions to sinks.
    own = {name: value for name, value in job.headers.items() if not name.startswith("relay.")}
    return {**own, **queue, **content.headers, **ours}


def _headers(adoption: AdoptionSettings, one: Move) -> str:
    return json.dumps(message_headers(adoption, one.job, one.content), ensure_ascii=False)


def words_of(error: BaseException) -> str:
    """What the database says, without what it quotes of the job."""
    if isinstance(error, psycopg.Error) and error.sqlstate:
        return f"{(error.diag.message_primary or '').partition(':')[0]} ({error.sqlstate})"
    return "a text that it cannot keep"
