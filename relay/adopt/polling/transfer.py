"""One transaction of an adoption: jobs are locked, translated, written to the outbox, and finished in their table.

A job that cannot become a message is skipped, and does not hold up the others. An outbox has no native workers that
could run it. There it moves all the same, and becomes a dead message. Only a row that cannot be copied whole stays.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple
from uuid import UUID

import psycopg
from psycopg import errors as pg
from psycopg.adapt import Buffer, Loader
from psycopg.rows import tuple_row
from psycopg.sql import SQL, Composed

from relay.adopt.jobs import Content, Job, Untranslatable, raw
from relay.adopt.libraries.table import Table
from relay.adopt.library import Library
from relay.adopt.polling.batch_sql import BatchSql, reading
from relay.adopt.polling.limits import SinkLimits
from relay.adopt.polling.rows import UNREAD, MessageIds, RowFacts, facts_of, read_facts, saved_columns
from relay.basics.statements import statement
from relay.claims.claim import REFUSED
from relay.config.adoptions import AdoptionSettings
from relay.database.bisection import bisect_batch
from relay.errors import ActionRequired
from sinks.basics.patterns import like
from sinks.shared.attempts import attempt_headers

MAX_KIND_LENGTH: Final = 255
MAX_ATTEMPTS: Final = 2**31 - 2
MAX_LOCK_SEARCHES: Final = 10
UNFINISHABLE: Final = "the database refuses to finish it"
"""The beginning of the reason for which a job is skipped if its table does not let it be marked as done."""

JOB_ERRORS: Final = (
    psycopg.DataError,
    psycopg.IntegrityError,
    pg.ProgramLimitExceeded,
    pg.StatementTooComplex,
    UnicodeError,
)
"""Errors of the database or the driver that are caused by one job's data."""


class MoveMode(NamedTuple):
    """The state of the cut-over, as far as it affects a batch. The defaults are those without a cut-over."""

    share: int = 100
    """Percentage of the jobs that move."""
    may_return: bool = False
    """True during an unfinished cut-over: moves are recorded for `relay verify`, and job rows saved for a rollback."""
    shadow: bool = False
    """True if the messages are shadow copies, and the jobs stay in their table."""
    is_outbox: bool = False
    """True if no native worker would run a skipped job."""


MOVE_ALL: Final = MoveMode()


class Move(NamedTuple):
    """A job with the message that it becomes."""

    job: Job
    content: Content
    hex_id: str
    """The message id as 32 hexadecimal digits."""
    created_at: str | None = None
    """The message's `created_at` as text. None is the time of the move."""

    @property
    def message_id(self) -> UUID:
        return UUID(self.hex_id)


class _Unrouted(Exception):
    """No route matches some of the messages."""

    def __init__(self, message_ids: set[UUID]) -> None:
        self.message_ids = message_ids


class SkippedJob(NamedTuple):
    """A job that could not move, and stays in its table."""

    id: str
    kind: str
    reason: str
    key: str | None = None
    remains: Job | None = None
    """If only a missing body or invalid headers keep the row from being a `Job`, all that it has."""


@dataclass
class Batch:
    """The result of one transaction of a mover: the numbers of jobs moved or copied, and the jobs that were skipped."""

    moved: int = 0
    reserved: int = 0
    """The number of moved jobs that had a head start."""
    copied: int = 0
    """The number of jobs processed for shadow copies, including those that got no copy."""
    skipped: list[SkippedJob] = field(default_factory=list)
    from_reservations: bool = False
    """True if the jobs were reserved ones, so that those in the native table have not had their turn."""


class FinishRefused(Exception):
    """Marking a batch as done in the native table failed because of one job's data. Which job is not known."""


class BatchRefused(Exception):
    """A batch could not be written and finished in one statement. Separate statements will show the cause."""


class LenientText(Loader):
    """Loads text with invalid UTF-8 as surrogates. A database with the encoding SQL_ASCII stores any bytes."""

    def load(self, data: Buffer) -> str:
        return bytes(data).decode("utf-8", "surrogateescape")


def move(
    conn: psycopg.Connection[Any],
    adoption: AdoptionSettings,
    limit: int,
    staying: Sequence[str],
    mode: MoveMode = MOVE_ALL,
    limits: SinkLimits | None = None,
    spare: int = 1000,
    *,
    rehearse: bool = False,
    blocked_keys: Sequence[str] = (),
    sql: BatchSql | None = None,
    floor: str | None = None,
    at_once: bool = False,
    pass_locked_keys: bool = False,
) -> Batch:
    """Move up to `limit` jobs to the outbox, and finish them in the native table, in the open transaction of `conn`.

    Args:
        staying: the ids of jobs to leave out.
        mode: the share to move, and whether a rollback must be possible.
        limits: the sink's limits; a job that exceeds them is skipped. None: no such check.
        spare: the number of extra jobs to read, in case others have locked those at the head of the queue.
        rehearse: first find the jobs that the database refuses to finish, and skip them. This is expensive.
        blocked_keys: the keys whose jobs must not pass one of `staying`. Only a table of your own takes them.
        sql: the adoption's statements, if the caller keeps them.
        floor: the lower bound of the scan; see `relay.adopt.polling.scan_floor`.
        at_once: write and finish in one statement, without a savepoint. Only for a custom table without triggers.
        pass_locked_keys: if no job is found, look behind the keys that wait for a locked row, however many rows they
            have. Only for a custom table with keys.

    Raises:
        psycopg.Error, FinishRefused, BatchRefused: the caller must roll the transaction back.
        ActionRequired: the library's statement did not finish one row for each job. The caller must roll back too.
    """
    library: Library = adoption.at
    sql = sql or BatchSql(adoption)
    asked = {"limit": limit, "spare": spare, "staying": list(staying), "share": mode.share, "floor": floor}
    asked |= {"blocked_keys": list(blocked_keys), **_take_settings(adoption)}
    rows = _take_rows(conn, adoption, sql, asked, MAX_LOCK_SEARCHES if pass_locked_keys else 0)
    jobs = list(_jobs_of(adoption, rows))
    # In a cut-over of jobs, the gates and the ramp measure the time since the move.
    is_dated = mode.is_outbox or not mode.may_return
    if isinstance(library, Table):
        facts = {row[0]: facts_of(adoption, row[-4], row[-3], row[-2], row[-1] if is_dated else None) for row in rows}
    else:
        readable = [job.id for job in jobs if isinstance(job, Job) or job.remains]
        facts = read_facts(conn, adoption, readable, with_created_at=is_dated)
    ids = MessageIds(conn.info.dbname, library)
    planned = [plan_move(ids, adoption, job, facts.get(job.id, UNREAD), mode, limits) for job in jobs]
    batch = Batch(skipped=[one for one in planned if isinstance(one, SkippedJob)])
    moves = [one for one in planned if isinstance(one, Move)]
    if rehearse and moves:
        refused = {one.id: one for one in _unfinishable(conn, library, sql, [one.job for one in moves])}
        batch.skipped += refused.values()
        moves = [one for one in moves if one.job.id not in refused]
    if at_once and moves:
        _write_and_finish(conn, adoption, moves, mode, sql)
    elif left := dict(write(conn, adoption, moves, mode, sql)):
        batch.skipped += [_skipped(one.job, left[one.message_id]) for one in moves if one.message_id in left]
        moves = [one for one in moves if one.message_id not in left]
    done = [one.job for one in moves]
    if done and not at_once:
        # Not in a savepoint: a rollback recognizes the finished rows by the id of this transaction.
        _finish(conn, library, sql, done)
    batch.moved = len(done)
    batch.reserved = sum(job.reserved for job in done)
    return batch


def plan_move(
    ids: MessageIds,
    adoption: AdoptionSettings,
    found: Job | SkippedJob,
    facts: RowFacts,
    mode: MoveMode,
    limits: SinkLimits | None,
) -> Move | SkippedJob:
    """Return the message that a job becomes, or the reason why the job stays. Nothing is written."""
    if isinstance(found, Job):
        job, content = found, content_of(adoption, found)
    elif mode.is_outbox and found.remains:
        job, content = found.remains, found
    else:
        return found
    if facts.reason:
        return _skipped(job, facts.reason)
    if isinstance(content, SkippedJob):
        if not mode.is_outbox:
            return content._replace(key=job.key)
        job, content = job._replace(run_at=None), _refused(adoption, job, content.reason)
    elif limits and not mode.is_outbox and (reason := limits.refusal(content, message_headers(adoption, job, content))):
        return _skipped(job, reason)
    return Move(job, content, ids.hex_of(job, facts), facts.created_at)


def _refused(adoption: AdoptionSettings, job: Job, reason: str) -> Content:
    """Return a message that keeps the job's body unchanged, and that no sink gets."""
    content = raw(job)
    if isinstance(content, Untranslatable):
        content = Content(job.kind, None, body=job.body, key=job.key)
    return content._replace(kind=job.kind[:MAX_KIND_LENGTH] or adoption.name, headers={REFUSED: reason})


def _skipped(job: Job, reason: str) -> SkippedJob:
    return SkippedJob(job.id, job.kind, reason, job.key)


def take(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, asked: Mapping[str, Any]
) -> Iterator[Job | SkippedJob]:
    """Lock jobs with the library's `take` statement, and yield those whose bodies fit into `batch_bytes` together.

    A job with a missing or oversized body, or invalid headers, is yielded as a `SkippedJob`.

    Args:
        asked: the statement's parameters `limit`, `spare`, `staying` and `share`, and optionally `blocked_keys`.
    """
    return read_jobs(conn, adoption, adoption.at.statement("take"), {**asked, **_take_settings(adoption)})


def _take_rows(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, sql: BatchSql, asked: Mapping[str, Any], searches: int
) -> list[tuple[Any, ...]]:
    """Lock and read jobs. While there are none, leave out further keys with a locked row, up to `searches` times."""
    has_floor, locked = asked["floor"] is not None, list[str]()
    asked = {**asked, "locked_keys": locked}
    while not (rows := _read_rows(conn, adoption, sql.take(conn, has_floor=has_floor), asked)) and searches:
        if not (found := _read_rows(conn, adoption, sql.locked_keys(conn, has_floor=has_floor), asked)):
            break
        locked.extend(key for (key,) in found)
        searches -= 1
    return rows


def _take_settings(adoption: AdoptionSettings) -> dict[str, Any]:
    # Statements of released plug-ins may name `lead`: the number of first jobs to leave out.
    return {"scheduled": adoption.scheduled == "now", "bytes": adoption.batch_bytes, "lead": 0}


def read_jobs(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, jobs: Composed, asked: Mapping[str, Any]
) -> Iterator[Job | SkippedJob]:
    """Run the statement `jobs`, which returns the columns of `TAKEN`, with the parameters `asked`, and yield its jobs.

    A job with a missing or oversized body, or invalid headers, is yielded as a `SkippedJob`. Once the bodies exceed
    `asked["bytes"]` in total, further jobs are left out; the first job never is.
    """
    yield from _jobs_of(adoption, _read_rows(conn, adoption, reading(jobs), asked))


def _read_rows(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, query: Composed | SQL, asked: Mapping[str, Any]
) -> list[tuple[Any, ...]]:
    """Run a statement on the native table, with the adoption's parameters and those in `asked`."""
    cursor = conn.cursor(row_factory=tuple_row)
    if conn.info.parameter_status("server_encoding") == "SQL_ASCII":
        cursor.adapters.register_loader("text", LenientText)
    ours = {"adoption": adoption.name, "head_start": adoption.head_start, "message_bytes": adoption.message_bytes}
    return cursor.execute(query, {**adoption.at.values(), **filters(adoption), **ours, **asked}).fetchall()


def _jobs_of(adoption: AdoptionSettings, rows: Sequence[tuple[Any, ...]]) -> Iterator[Job | SkippedJob]:
    """Yield the jobs of a `reading` statement, whose rows start with the fields of `Job` and the body's size."""
    fields, body_at = len(Job._fields), Job._fields.index("body")
    for row in rows:
        if row[body_at] is not None:
            yield _job(row[:fields])
        elif problem := size_problem(adoption, size := row[fields]):
            read = Job._make(row[:fields])
            empty = _job(read._replace(body=b"")) if size is None else None
            remains = empty.remains if isinstance(empty, SkippedJob) else empty
            yield SkippedJob(read.id, read.kind or "", problem, read.key, remains)


def size_problem(adoption: AdoptionSettings, size: int | None) -> str | None:
    """Return why a job with a body of `size` bytes (None: a null body) is skipped, or None if the size is fine."""
    if size is None:
        return "it has no body"
    return "its body is larger than message_bytes" if size > adoption.message_bytes else None


def filters(adoption: AdoptionSettings) -> dict[str, Any]:
    """Return the statement parameters `queues` and `kinds`, which select the adoption's jobs."""
    return {
        "queues": None if adoption.queues is None else list(adoption.queues),
        "kinds": None if adoption.kinds is None else [like(kind) for kind in adoption.kinds],
    }


def content_of(adoption: AdoptionSettings, job: Job) -> Content | SkippedJob:
    """Translate a job to the content of its message, or return a `SkippedJob` with the reason why it cannot move.

    If the translation fails or raises, the job is skipped; with `otherwise = "raw"`, its body is sent as bytes instead.
    A job is also skipped if its kind is empty or too long, or its time is infinity.
    """
    library: Library = adoption.at
    try:
        content = library.translate(job)
    except KeyboardInterrupt:
        raise
    except BaseException as error:  # noqa: BLE001 - even SystemExit of a translator must not stop other jobs
        content = Untranslatable(f"its translator failed: {type(error).__name__}")
    if isinstance(content, Untranslatable) and adoption.otherwise == "raw":
        content = Content(job.kind, None, body=job.body, key=job.key)
    if isinstance(content, Untranslatable):
        return SkippedJob(job.id, job.kind, content.reason)
    if not 0 < len(content.kind) <= MAX_KIND_LENGTH:
        return SkippedJob(
            job.id, job.kind[:MAX_KIND_LENGTH], f"its kind has {len(content.kind)} characters, not 1 to 255"
        )
    if job.run_at is not None and "infinity" in job.run_at:
        return SkippedJob(job.id, job.kind, "its time is infinity")
    return content


def job_of(row: Mapping[str, Any], body: bytes | str) -> Job | SkippedJob:
    """Build a `Job` from a row's columns and its `body`, or skip it if its headers are not a JSON object."""
    return _job(Job(**{**row, "body": body}))


def _job(read: Sequence[Any]) -> Job | SkippedJob:
    """Do the work of `job_of` for the values of the fields of `Job`, as the database has returned them."""
    job_id, queue, kind, body, key, run_at, attempts, max_attempts, priority, text, reserved = read
    data = body.encode("utf-8", "surrogateescape") if isinstance(body, str) else bytes(body)
    try:
        headers: Any = {} if text in (None, "", "null") else json.loads(text)
    except (ValueError, RecursionError):
        headers = None
    job = Job(job_id, queue, kind or "", data, key, run_at, attempts or 0, max_attempts, priority, headers, reserved)
    if isinstance(headers, dict):
        return job
    remains = job._replace(headers={"native_headers": text})
    return SkippedJob(job.id, job.kind, "its headers are not a JSON object", job.key, remains)


def _unfinishable(conn: psycopg.Connection[Any], library: Library, sql: BatchSql, jobs: list[Job]) -> list[SkippedJob]:
    def rehearse(part: list[Job]) -> None:
        with conn.transaction(force_rollback=True):
            _finish(conn, library, sql, part)

    refused = bisect_batch(jobs, rehearse, lambda error: isinstance(error, FinishRefused)).refused
    return [_skipped(job, f"{UNFINISHABLE}: {error}") for job, error in refused]


def _finish(conn: psycopg.Connection[Any], library: Library, sql: BatchSql, jobs: list[Job]) -> None:
    ids, delayed = [job.id for job in jobs], [job.id for job in jobs if job.reserved]
    conn.execute(statement("adopt/polling/transfer/enter_schema"), {"schema": library.table[0]})
    finished = 0
    try:
        if delayed and library.has("undelay"):
            conn.execute(sql.of_library(conn, "undelay"), {**library.values(), "ids": delayed})
        for name in library.finishing():
            finished = conn.execute(sql.of_library(conn, name), {**library.values(), "ids": ids}).rowcount
        conn.execute(statement("adopt/polling/transfer/check_now"), prepare=False)
    except (*JOB_ERRORS, pg.RaiseException) as error:
        raise FinishRefused(error_summary(error)) from error
    table = ".".join(library.table)
    if finished != len(ids) or len(set(ids)) < len(ids):
        is_shared = finished > len(set(ids))
        cause = "several rows have the same id" if is_shared else "a trigger, a rule or row security is in the way"
        raise ActionRequired(
            f"expected to finish {len(ids)} jobs of {table}, got {finished}: {cause}; nothing was moved"
        )
    if library.has("unfinished"):
        conn.execute(statement("adopt/polling/transfer/leave_schema"))
        if conn.execute(sql.of_library(conn, "unfinished"), {**library.values(), "ids": ids}).fetchone() != (0,):
            raise ActionRequired(
                f"expected done to end the wait of jobs in {table}, got jobs that still wait; nothing was moved"
            )


def write(
    conn: psycopg.Connection[Any],
    adoption: AdoptionSettings,
    moves: list[Move],
    mode: MoveMode,
    sql: BatchSql | None = None,
) -> Iterator[tuple[UUID, str]]:
    """Insert the messages into the outbox, and yield the message id and the reason of each one that was left out.

    A message is left out if no route matches it, or the database refuses its data. Nothing is inserted until the result
    is iterated.
    """

    def insert(part: list[Move]) -> set[UUID]:
        """Write the messages that a route matches, and return the message ids of the others."""
        try:
            with conn.transaction():
                if unrouted := {one for (one,) in _insert(conn, adoption, part, mode, sql or BatchSql(adoption))}:
                    raise _Unrouted(unrouted)
        except _Unrouted as error:
            routed = [one for one in part if one.message_id not in error.message_ids]
            return error.message_ids | (insert(routed) if routed else set())
        return set()

    written = bisect_batch(moves, insert, is_job_error)
    yield from ((message_id, "no route matches its kind") for part in written.results for message_id in part)
    yield from (
        (one.message_id, f"the database refuses its message: {error_summary(why)}") for one, why in written.refused
    )


def is_job_error(error: Exception) -> bool:
    """Return whether the error is caused by a job's data, and not by the database or the connection."""
    return isinstance(error, JOB_ERRORS)


def _write_and_finish(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, moves: Sequence[Move], mode: MoveMode, sql: BatchSql
) -> None:
    """Insert the messages and finish their jobs in one statement. Raises `BatchRefused` unless all goes well."""
    try:
        ((finished, still_waiting),) = _insert(conn, adoption, moves, mode, sql, and_finish=True)
    except (*JOB_ERRORS, psycopg.ProgrammingError, psycopg.NotSupportedError) as error:
        raise BatchRefused from error
    if still_waiting or not finished == len(moves) == len({one.job.id for one in moves}):
        raise BatchRefused


def _insert(
    conn: psycopg.Connection[Any],
    adoption: AdoptionSettings,
    moves: Sequence[Move],
    mode: MoveMode,
    sql: BatchSql,
    *,
    and_finish: bool = False,
) -> psycopg.Cursor[Any]:
    library: Library = adoption.at
    # One JSON text is several times as quick to build as an array for each column.
    rows = [
        (
            content.kind, content.key, message_headers(adoption, job, content), hex_id, job.run_at,
            min(max(job.attempts, 0), MAX_ATTEMPTS), job.max_attempts, library.priority_of(job), created_at,
        )
        for job, content, hex_id, created_at in moves
    ]  # fmt: skip
    bodies, saves = [one.content.body for one in moves], mode.may_return and not mode.shadow
    asked = {
        "sink": adoption.sink,
        "rows": json.dumps(rows, ensure_ascii=False, check_circular=False),
        "payload": [one.content.payload for one in moves],
        "body": None if bodies.count(None) == len(bodies) else bodies,
        "ids": [one.job.id for one in moves] if saves else [],
        "adoption": adoption.name,
        "ledger": mode.may_return,
        "save": saves,
    }
    query = sql.insert(conn, saved_columns(conn, library) if saves else (), and_finish=and_finish)
    return conn.execute(query, {**library.values(), **asked})


def message_headers(adoption: AdoptionSettings, job: Job, content: Content) -> dict[str, Any]:
    """Return a message's headers: the job's own, `queue`, the translator's, `adopted_from`, `native_id`, and
    the job's attempts.

    Later ones override earlier ones. The job's own headers that begin with "relay." are dropped.
    """
    # Headers that begin with "relay." are instructions to sinks, which a job may not give.
    headers = {name: one for name, one in job.headers.items() if not name.startswith("relay.")} if job.headers else {}
    if job.queue is not None:
        headers["queue"] = job.queue
    headers.update(content.headers, adopted_from=adoption.name, native_id=job.id)
    if job.attempts or job.max_attempts:
        headers.update(attempt_headers(job.attempts, job.max_attempts))
    return headers


def error_summary(error: BaseException) -> str:
    """Return the database's error message up to its first colon, as the rest may quote the job, and the SQLSTATE.

    An error without a SQLSTATE is taken for an encoding error, and gets a fixed text.
    """
    if isinstance(error, psycopg.Error) and error.sqlstate:
        return f"{(error.diag.message_primary or '').partition(':')[0]} ({error.sqlstate})"
    return "it has text that the database cannot store"
