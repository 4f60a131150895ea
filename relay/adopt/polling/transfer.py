"""Transfers one batch: jobs are locked, converted, written to the outbox, and finished in their table."""

import json
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple
from uuid import UUID

import psycopg
from psycopg import errors as pg
from psycopg.sql import SQL, Composable, Composed

from relay.adopt.jobs import Content, Job
from relay.adopt.libraries.table_locks import is_partitioned_by_id, write_lock_script
from relay.adopt.polling.conversion import Move, MoveMode, message_headers, plan_move, skip
from relay.adopt.polling.header_numbers import exact_json, has_fraction
from relay.adopt.polling.limits import SinkLimits
from relay.adopt.polling.reading import SkippedJob, jobs_of, read_rows, take_params, with_byte_limit
from relay.adopt.polling.rows import UNREAD, MessageIds, RowMetadata, read_metadata, save_statement, saved_columns
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.database.bisection import bisect_batch
from relay.errors import ActionRequired

MAX_ATTEMPTS: Final = 2**31 - 2
COMPRESSED_FROM_BYTES: Final = 2000
"""The approximate size from which PostgreSQL compresses a payload."""
LZ4_FROM_BYTES: Final = 2**17
"""The total size of compressed payloads in a batch above which switching to lz4 is worth a round trip."""
EXAMINED_JOBS: Final = 1000
"""The number of jobs that are read to tell whether a table that cannot be written has any to move."""
UNFINISHABLE: Final = "the database refuses to finish it"
"""The prefix of the skip reason for a job that cannot be marked as done in its table."""

JOB_ERRORS: Final = (
    psycopg.DataError,
    psycopg.IntegrityError,
    pg.ProgramLimitExceeded,
    pg.StatementTooComplex,
    UnicodeError,
)
"""Errors of the database or the driver that are caused by one job's data."""


class Selection(NamedTuple):
    """The jobs that a batch may take."""

    limit: int
    skipped_ids: Sequence[str] = ()
    blocked_keys: Sequence[str] = ()
    """The keys whose jobs must not overtake one of `skipped_ids`."""
    spare: int = 1000
    """The number of extra jobs to read, in case other sessions have locked those at the head of the queue."""
    floor: str | None = None
    """The lower bound of the scan, from `Transfer.floor`."""
    pass_locked_keys: bool = False
    """If True and no job is found, search past the keys that wait for a locked row, however many rows they have."""


@dataclass
class Batch:
    """The result of one transaction of a mover: the numbers of jobs moved or copied, and the jobs that were skipped."""

    moved: int = 0
    reserved: int = 0
    """The number of moved jobs that had a head start."""
    copied: int = 0
    """The number of jobs processed for shadow copies, including those that got no copy."""
    skipped: list[SkippedJob] = field(default_factory=list)
    body_bytes: int = 0
    """The total size of the moved jobs' bodies."""
    is_partial: bool = False
    """True if the batch moved reserved jobs, so the round must still poll the table in a second transaction."""
    moved_in_sql: int = 0
    """The number of moved jobs that have not left PostgreSQL."""

    def __add__(self, other: Batch) -> Batch:
        return Batch(
            self.moved + other.moved,
            self.reserved + other.reserved,
            skipped=self.skipped + other.skipped,
            moved_in_sql=self.moved_in_sql + other.moved_in_sql,
        )


class FinishRefused(Exception):
    """Marking a batch as done in the native table failed because of one job's data. Which job is not known."""


class BatchRefused(Exception):
    """The SQL path could not move a batch. The next attempt takes the Python path, which shows the cause."""


class SinkConflict(Exception):
    """A batch has a message for a sink that another relay sends to a different destination."""

    def __init__(self, sink: str) -> None:
        self.sink = sink


class _Unrouted(Exception):
    """No route matches some of the messages."""

    def __init__(self, message_ids: set[UUID]) -> None:
        self.message_ids = message_ids


class Transfer:
    """Transfers batches with the statements that every adapter has. Each method works in an open transaction.

    Args:
        limits: the sink's limits; a job that exceeds them is skipped. None: no such check.
    """

    has_keys = False
    """True if the statements keep the jobs of a key in order, and support the keys in a `Selection`."""
    has_only_row_locks = False
    """False if the adapter may take an advisory lock for each job, which limits the size of a batch."""
    large_batch = 2000
    """The default number of jobs per batch while no native workers run, so that nobody waits for their locks."""

    def __init__(self, adoption: AdoptionSettings, limits: SinkLimits | None = None) -> None:
        self.adoption = adoption
        self.limits = limits
        self._statements: dict[Hashable, SQL] = {}
        self._lock_script: bytes | None = None
        self._has_locked = False

    def lock_for_writing(self, conn: psycopg.Connection[Any]) -> None:
        """Take the table locks with which `move` finishes jobs. Call this before the transaction reads the tables."""
        if self._lock_script is None:
            self._lock_script = self._new_lock_script(conn)
        conn.execute(self._lock_script, prepare=False)
        self._has_locked = True

    def check_privileges(self, conn: psycopg.Connection[Any]) -> None:
        """Plan the statements that finish jobs, unless that has succeeded before. Raises as a poll would."""
        if not self._has_locked:
            self.lock_for_writing(conn)

    def move(
        self, conn: psycopg.Connection[Any], selection: Selection, mode: MoveMode, *, rehearse: bool = False
    ) -> Batch:
        """Move the selected jobs to the outbox, and finish them in their table. If this raises, roll back.

        Args:
            rehearse: first find the jobs that the database refuses to finish, and skip them. This is expensive.

        Raises:
            psycopg.Error, FinishRefused, BatchRefused: a statement failed.
            SinkConflict: a job is for one of `mode.conflicting_sinks`.
            ActionRequired: the adapter's statement did not finish one row for each job.
        """
        jobs, metadata = self._take(conn, selection, mode)
        ids = MessageIds(conn.info.dbname, self.adoption.adapter)
        results = [plan_move(ids, self.adoption, job, metadata.get(job.id, UNREAD), mode, self.limits) for job in jobs]
        skipped = [result for result in results if isinstance(result, SkippedJob)]
        moves = [result for result in results if isinstance(result, Move)]
        if mode.conflicting_sinks:
            _refuse_routes_to(conn, mode.conflicting_sinks, moves)
        if rehearse and moves:
            refused = self._unfinishable(conn, [move.job for move in moves])
            skipped = skipped + refused
            moves = _without(moves, refused)
        body_sizes = [len(move.job.body) for move in moves]
        bytes_to_compress = sum(size for size in body_sizes if size > COMPRESSED_FROM_BYTES)
        if bytes_to_compress > LZ4_FROM_BYTES:
            conn.execute(statement("adopt/polling/transfer/prefer_lz4"))
        if moves:
            refused = self.write(conn, moves, mode)
            skipped = skipped + refused
            moves = _without(moves, refused)
        if moves:
            # A savepoint would get its own transaction id, but a cut-over's rollback recognizes the finished rows by
            # the id of this transaction. So no savepoint is used.
            self._finish(conn, [move.job for move in moves])
        reserved = sum(move.job.reserved for move in moves)
        body_bytes = sum(len(move.job.body) for move in moves)
        return Batch(len(moves), reserved, skipped=skipped, body_bytes=body_bytes)

    def has_jobs(self, conn: psycopg.Connection[Any], skipped_ids: Sequence[str], mode: MoveMode) -> bool:
        """Return whether one of the first `EXAMINED_JOBS` could move. This takes only read locks."""
        adoption = self.adoption
        query = transfer_sql("has_jobs", sample=self._sample())
        params = {
            "limit": EXAMINED_JOBS,
            "copying": False,
            "scheduled": False,
            "head_start": 0,
            "moves_early": adoption.scheduled == "now",
            "skipped_ids": list(skipped_ids),
            "share": mode.share,
        }
        return conn.execute(query, {**adoption.adapter.values(), **adoption.filters, **params}).fetchone() == (True,)

    def write(self, conn: psycopg.Connection[Any], moves: list[Move], mode: MoveMode) -> list[SkippedJob]:
        """Insert the messages. Return the jobs that no route matches, or whose data the database refuses."""

        def insert(part: list[Move]) -> list[Move]:
            """Write the messages that a route matches, and return the others."""
            try:
                with conn.transaction():
                    if message_ids := {message_id for (message_id,) in self._insert(conn, part, mode)}:
                        raise _Unrouted(message_ids)
            except _Unrouted as error:
                routed = [move for move in part if move.message_id not in error.message_ids]
                unrouted = [move for move in part if move.message_id in error.message_ids]
                return unrouted + (insert(routed) if routed else [])
            return []

        written = bisect_batch(moves, insert, is_job_error)
        unrouted_jobs = [skip(move.job, "no route matches its kind") for part in written.results for move in part]
        refused_jobs = [
            skip(move.job, f"the database refuses its message: {error_summary(error)}")
            for move, error in written.refused
        ]
        return unrouted_jobs + refused_jobs

    def floor(self, conn: psycopg.Connection[Any], generation: Hashable, *, is_busy: bool) -> str | None:
        """Return the lower bound for the next scan, or None. `ScanFloor.current` describes the arguments."""
        return None

    def log_risks(self, sinks: Collection[SinkSettings]) -> None:
        """Warn about settings that could reorder messages, repeat their ids or drop their headers in these sinks."""

    def forget_statements(self) -> None:
        """Clear the cache of composed statements. Call this after the adapter's tables were checked."""
        self._statements.clear()
        self._lock_script = None

    def _new_lock_script(self, conn: psycopg.Connection[Any]) -> bytes:
        adapter = self.adoption.adapter
        if self._spares_partitions() and is_partitioned_by_id(conn, adapter):
            return write_lock_script(conn, adapter, [], {}, tables=[adapter.table])
        writes = [adapter.statement(name, **self._overrides()) for name in adapter.finishing()]
        return write_lock_script(conn, adapter, writes, {"ids": []})

    def _sample(self) -> Composed:
        """Return the statement that reads the jobs for `has_jobs`."""
        return self.adoption.adapter.statement("sample")

    def _spares_partitions(self) -> bool:
        """Return whether a poll may lock only the partitions of its jobs, so that work on old ones delays no row."""
        return True

    def _take(
        self, conn: psycopg.Connection[Any], selection: Selection, mode: MoveMode
    ) -> tuple[list[Job | SkippedJob], Mapping[str, RowMetadata]]:
        """Lock and read the selected jobs. Return them, and the metadata of their rows by job id."""
        query = self._cached(conn, "take", lambda: with_byte_limit(self.adoption.adapter.statement("take")))
        jobs = list(jobs_of(self.adoption, read_rows(conn, self.adoption, query, self._take_params(selection, mode))))
        readable_ids = [job.id for job in jobs if isinstance(job, Job) or job.remains]
        return jobs, read_metadata(conn, self.adoption, readable_ids, with_created_at=mode.keeps_created_at)

    def _take_params(self, selection: Selection, mode: MoveMode) -> dict[str, Any]:
        return {
            "limit": selection.limit,
            "spare": selection.spare,
            "staying": list(selection.skipped_ids),
            "blocked_keys": list(selection.blocked_keys),
            "floor": selection.floor,
            "share": mode.share,
            **take_params(self.adoption),
        }

    def _insert(self, conn: psycopg.Connection[Any], moves: Sequence[Move], mode: MoveMode) -> psycopg.Cursor[Any]:
        """Insert the messages, and select the ids of those that no route matches."""
        adoption = self.adoption
        adapter = adoption.adapter
        # One JSON text is several times as quick to build as an array for each column.
        rows = [
            (
                content.kind, content.key, _headers_value(adoption, job, content), hex_id, job.run_at,
                min(max(job.attempts, 0), MAX_ATTEMPTS), job.max_attempts, adapter.priority_of(job), created_at,
            )
            for job, content, hex_id, created_at in moves
        ]  # fmt: skip
        bodies = [move.content.body for move in moves]
        has_bodies = bodies.count(None) < len(bodies)
        saves_rows = mode.may_return and not mode.shadow
        saved_ids = [move.job.id for move in moves] if saves_rows else []
        params = {
            "sink": adoption.sink,
            "rows": json.dumps(rows, ensure_ascii=False, check_circular=False),
            "payload": [move.content.payload for move in moves],
            "body": bodies if has_bodies else None,
            "ids": saved_ids,
            "adoption": adoption.name,
            "ledger": mode.may_return,
            "save": saves_rows,
        }
        columns = saved_columns(conn, adapter) if saves_rows else []
        query = self._cached(
            conn,
            ("insert", *columns),
            lambda: transfer_sql("insert", save=save_statement(adapter, columns, **self._overrides())),
        )
        return conn.execute(query, {**adapter.values(), **params})

    def _unfinishable(self, conn: psycopg.Connection[Any], jobs: list[Job]) -> list[SkippedJob]:
        def rehearse(part: list[Job]) -> None:
            with conn.transaction(force_rollback=True):
                self._finish(conn, part)

        refused = bisect_batch(jobs, rehearse, lambda error: isinstance(error, FinishRefused)).refused
        return [skip(job, f"{UNFINISHABLE}: {error}") for job, error in refused]

    def _finish(self, conn: psycopg.Connection[Any], jobs: list[Job]) -> None:
        self._finish_ids(conn, [job.id for job in jobs], [job.id for job in jobs if job.reserved])

    def _finish_ids(self, conn: psycopg.Connection[Any], ids: list[str], delayed_ids: list[str]) -> None:
        """Mark locked jobs as done. `delayed_ids` are those of them that have a head start."""
        adapter = self.adoption.adapter

        def run(name: str, job_ids: list[str]) -> psycopg.Cursor[Any]:
            query = self._cached(conn, ("adapter", name), lambda: adapter.statement(name, **self._overrides()))
            return conn.execute(query, {**adapter.values(), "ids": job_ids})

        conn.execute(statement("adopt/polling/transfer/enter_schema"), {"schema": adapter.table[0]})
        finished = 0
        try:
            if delayed_ids and adapter.has("undelay"):
                run("undelay", delayed_ids)
            for name in adapter.finishing():
                finished = run(name, ids).rowcount
            conn.execute(statement("adopt/polling/transfer/check_now"), prepare=False)
        except (*JOB_ERRORS, pg.RaiseException) as error:
            raise FinishRefused(error_summary(error)) from error
        table = ".".join(adapter.table)
        if finished != len(ids) or len(set(ids)) < len(ids):
            is_shared = finished > len(set(ids))
            cause = "several rows have the same id" if is_shared else "a trigger, a rule or row security is in the way"
            raise ActionRequired(
                f"expected to finish {len(ids)} jobs of {table}, got {finished}: {cause}; nothing was moved"
            )
        if adapter.has("unfinished"):
            conn.execute(statement("adopt/polling/transfer/leave_schema"))
            if run("unfinished", ids).fetchone() != (0,):
                raise ActionRequired(
                    f"expected done to end the wait of jobs in {table}, got jobs that still wait; nothing was moved"
                )

    def _overrides(self) -> Mapping[str, Composable]:
        """Return the placeholders that differ in the adapter's statements once the jobs are locked."""
        return {}

    def _cached(self, conn: psycopg.Connection[Any], key: Hashable, compose: Callable[[], Composable]) -> SQL:
        """Return a statement that is composed only once, because composing it takes longer than running it."""
        if key not in self._statements:
            text: Any = compose().as_string(conn)
            self._statements[key] = SQL(text)
        return self._statements[key]


def _headers_value(adoption: AdoptionSettings, job: Job, content: Content) -> dict[str, Any] | str:
    """Return a message's headers for the statement `insert`: as JSON text if `json.dumps` would change a number."""
    headers = message_headers(adoption, job, content)
    if job.headers and has_fraction(job.headers):
        return exact_json(headers)
    return headers


def _refuse_routes_to(conn: psycopg.Connection[Any], sinks: Sequence[str], moves: Sequence[Move]) -> None:
    params = {"sinks": list(sinks), "kinds": list({move.content.kind for move in moves})}
    if row := conn.execute(statement("adopt/polling/transfer/routed_sink"), params).fetchone():
        raise SinkConflict(row[0])


def _without(moves: list[Move], skipped: list[SkippedJob]) -> list[Move]:
    skipped_ids = {job.id for job in skipped}
    return [move for move in moves if move.job.id not in skipped_ids]


def transfer_sql(name: str, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/polling/transfer/{name}")).format(**parts)


def is_job_error(error: Exception) -> bool:
    """Return whether the error is caused by a job's data, and not by the database or the connection."""
    return isinstance(error, JOB_ERRORS)


def error_summary(error: BaseException) -> str:
    """Return a description of the database's error that does not quote the job, and the SQLSTATE.

    An error without a SQLSTATE is taken for an encoding error, and gets a fixed text.
    """
    if isinstance(error, psycopg.DataError) and error.sqlstate:
        # The message may quote a value, at a place that depends on the error and on the server's language.
        return f"{type(error).__name__} ({error.sqlstate})"
    if isinstance(error, psycopg.Error) and error.sqlstate:
        return f"{(error.diag.message_primary or '').partition(':')[0]} ({error.sqlstate})"
    return "it has text that the database cannot store"
