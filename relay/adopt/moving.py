"""One transaction of an adoption: jobs are taken, become messages, and are finished. A job that cannot become a message
is left out and let go; it stops no other.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple
from uuid import UUID, uuid5

import psycopg
from psycopg.adapt import Buffer, Loader
from psycopg.rows import dict_row
from psycopg.sql import SQL, Composed

from relay.adopt.jobs import Content, Job, Untranslatable
from relay.adopt.library import Library
from relay.adopt.limits import SinkLimits
from relay.adopt.writing import ALL, GUILTY, Course, Move, words_of, write
from relay.config.adoptions import AdoptionSettings
from relay.errors import ActionRequired
from relay.statements import statement

NAMESPACE: Final = UUID("5c0a5a1e-4b0f-5e0e-9b0c-6f1d0f6f7a11")
"""Of the message_ids of adopted jobs: a job that is moved twice is one message."""
LONGEST_NAME: Final = 255


class Left(NamedTuple):
    """A job that stays where it is."""

    id: str
    kind: str
    reason: str


@dataclass
class Batch:
    """What became of one transaction."""

    moved: int = 0
    reserved: int = 0
    """Of those that moved: how many had a head start."""
    copied: int = 0
    """Rows that were looked at for shadow copies."""
    left: list[Left] = field(default_factory=list)


class Overtaken(Exception):
    """Somebody took or changed a job that was read without a lock. The argument is its id."""


class Unfinished(Exception):
    """The database refuses to finish one of the jobs, and does not say which."""


class LenientText(Loader):
    """Text of which a byte may be wrong: some databases take any."""

    def load(self, data: Buffer) -> str:
        return bytes(data).decode("utf-8", "surrogateescape")


def move(
    conn: psycopg.Connection[Any],
    adoption: AdoptionSettings,
    limit: int,
    staying: Sequence[str],
    course: Course = ALL,
    limits: SinkLimits | None = None,
    spare: int = 1000,
    *,
    lead: int = 0,
    peek: bool = False,
    rehearse: bool = False,
) -> Batch:
    """Move up to so many jobs, in the transaction that is open on `conn`.

    Args:
        staying: ids of jobs that are left out.
        spare: so many of the first jobs in line may be locked by others.
        lead: so many of the first jobs in line are left to native workers, if the library has a statement `peek`.
        peek: lock the jobs only after their messages are written.
        rehearse: find out first which jobs cannot be finished. That is expensive.

    Raises:
        psycopg.Error, Overtaken, Unfinished: nothing of it may be committed.
        ActionRequired: neither: jobs were not finished as expected.
    """
    library: Library = adoption.at
    asked = {"limit": limit, "spare": spare, "lead": lead, "staying": list(staying), "share": course.share}
    jobs = list(take(conn, adoption, asked, "peek" if peek else "take"))
    planned = [job if isinstance(job, Left) else _plan(conn, adoption, job, limits) for job in jobs]
    batch = Batch(left=[one for one in planned if isinstance(one, Left)])
    moves = [one for one in planned if isinstance(one, Move)]
    if rehearse and moves:
        refused = {one.id: one for one in _unfinishable(conn, library, [one.job for one in moves])}
        batch.left += refused.values()
        moves = [one for one in moves if one.job.id not in refused]
    left = dict(write(conn, adoption, moves, course))
    batch.left += [Left(one.job.id, one.job.kind, left[one.message_id]) for one in moves if one.message_id in left]
    done = [one.job for one in moves if one.message_id not in left]
    if done and peek:
        locked = list(take(conn, adoption, {**asked, "limit": len(jobs)}))
        if missed := [job.id for job in done if job not in locked]:
            raise Overtaken(missed[0])
    if done:
        # In no savepoint: the way back knows the finished rows by the id of the transaction.
        _finish(conn, library, [job.id for job in done])
    batch.moved = len(done)
    batch.reserved = sum(job.reserved for job in done)
    return batch


def _plan(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, job: Job, limits: SinkLimits | None
) -> Move | Left:
    content = content_of(adoption, job)
    if isinstance(content, Left):
        return content
    if limits is not None and (reason := limits.refusal(adoption, job, content)):
        return Left(job.id, job.kind, reason)
    return Move(job, content, uuid5(NAMESPACE, _native_name(conn, adoption.at, job.id)))


def take(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, asked: Mapping[str, Any], name: str = "take"
) -> Iterator[Job | Left]:
    """Due jobs by the library's own rule, which its statement of this name has; those that fit a batch."""
    configured = {"scheduled": adoption.scheduled == "now", "bytes": adoption.batch_bytes}
    return read_jobs(conn, adoption, adoption.at.statement(name), {"lead": 0, **asked, **configured})


def read_jobs(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, jobs: Composed, asked: Mapping[str, Any]
) -> Iterator[Job | Left]:
    """Run a statement that answers the columns of `TAKEN`."""
    cursor = conn.cursor(row_factory=dict_row)
    cursor.adapters.register_loader("text", LenientText)
    ours = {"adoption": adoption.name, "head_start": adoption.head_start, "message_bytes": adoption.message_bytes}
    query = SQL(statement("adopt/take")).format(take=jobs, ends=SQL(statement("adopt/head_start/ends")))
    cursor.execute(query, {**adoption.at.values(), **filters(adoption), **ours, **asked})
    for row in cursor.fetchall():
        size, body = row.pop("size"), row.pop("body")
        if body is not None:
            yield job_of(row, body)
        elif size is None or size > adoption.message_bytes:
            what = "no body" if size is None else f"a body of {size:,} bytes, more than message_bytes"
            yield Left(row["id"], row["kind"] or "", f"it has {what}")


def filters(adoption: AdoptionSettings) -> dict[str, Any]:
    """Parameters that say which jobs are meant."""
    return {
        "queues": None if adoption.queues is None else list(adoption.queues),
        "kinds": None if adoption.kinds is None else [like(kind) for kind in adoption.kinds],
    }


def like(pattern: str) -> str:
    """A pattern of kinds in the words of LIKE."""
    for mark in ("\\", "%", "_"):
        pattern = pattern.replace(mark, f"\\{mark}")
    return pattern.replace("*", "%").replace("?", "_")


def content_of(adoption: AdoptionSettings, job: Job) -> Content | Left:
    """What becomes of a job, whatever the translator thinks of it."""
    library: Library = adoption.at
    try:
        content = library.translate(job)
    except BaseException as error:  # noqa: BLE001 - not even a translator that exits may stop the others' jobs
        content = Untranslatable(f"its translator failed: {type(error).__name__}")
    if isinstance(content, Untranslatable) and adoption.otherwise == "raw":
        content = Content(job.kind, None, body=job.body, key=job.key)
    if isinstance(content, Untranslatable):
        return Left(job.id, job.kind, content.reason)
    if not 0 < len(content.kind) <= LONGEST_NAME:
        return Left(job.id, job.kind[:LONGEST_NAME], f"its kind has {len(content.kind)} characters, not 1 to 255")
    if job.run_at is not None and "infinity" in job.run_at:
        return Left(job.id, job.kind, "its time is infinity")
    return content


def job_of(row: Mapping[str, Any], body: bytes | str) -> Job | Left:
    """A job from a row without its body, and that."""
    data = body.encode("utf-8", "surrogateescape") if isinstance(body, str) else bytes(body)
    try:
        headers = {} if row["headers"] in (None, "", "null") else json.loads(row["headers"])
    except (ValueError, RecursionError):
        headers = None
    kind = row["kind"] or ""
    if not isinstance(headers, dict):
        return Left(row["id"], kind, "its headers are not a JSON object")
    return Job(**{**row, "kind": kind, "body": data, "headers": headers, "attempts": row["attempts"] or 0})


def _native_name(conn: psycopg.Connection[Any], library: Library, native_id: str) -> str:
    # Two databases that send to one broker may have the same tables.
    return json.dumps([conn.info.dbname, library.name, *library.table, native_id])


def _unfinishable(conn: psycopg.Connection[Any], library: Library, jobs: list[Job]) -> Iterator[Left]:
    try:
        with conn.transaction(force_rollback=True):
            _finish(conn, library, [job.id for job in jobs])
    except Unfinished as error:
        if half := len(jobs) // 2:
            yield from _unfinishable(conn, library, jobs[:half])
            yield from _unfinishable(conn, library, jobs[half:])
        else:
            yield Left(jobs[0].id, jobs[0].kind, f"the database refuses to finish it: {error}")


def _finish(conn: psycopg.Connection[Any], library: Library, ids: list[str]) -> None:
    conn.execute(statement("adopt/enter_schema"), {"schema": library.table[0]})
    finished = 0
    try:
        for name in library.finishing():
            finished = conn.execute(library.statement(name), {**library.values(), "ids": ids}).rowcount
    except GUILTY as error:
        raise Unfinished(words_of(error)) from error
    if finished != len(ids):
        raise ActionRequired(
            f"expected to finish {len(ids)} jobs of {'.'.join(library.table)}, got {finished}: a trigger, a rule or "
            "row security of the table is in the way; nothing was moved"
        )
