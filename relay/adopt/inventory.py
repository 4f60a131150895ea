"""What a foreign queue holds, before anything of it moves: read only, also on a standby.

Counts are of the whole table. Sizes, ages and what cannot be moved are of a sample, the oldest jobs first.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from typing import Any, Final

import psycopg
from psycopg.rows import dict_row
from psycopg.sql import SQL

from relay.adopt import catalog
from relay.adopt.jobs import Content, Job
from relay.adopt.library import Library
from relay.adopt.limits import SinkLimits
from relay.adopt.moving import Left, LenientText, content_of, filters, job_of
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.errors import ActionRequired
from relay.statements import statement

SAMPLE: Final = 10_000
SAMPLE_BYTES: Final = 64 * 2**20
HOUR_S: Final = 3600


@dataclass
class KindCount:
    """Jobs of one kind in one queue."""

    kind: str | None
    queue: str | None
    due: int
    scheduled: int
    furthest: str | None
    """The latest time that one waits for."""
    retrying: int
    failed: int
    running: int
    oldest_seconds: float | None
    per_second: float | None
    """Jobs written a second, over the last hour; None where the table does not tell."""
    sampled: int = 0
    size_p50: int | None = None
    size_p99: int | None = None
    age_p50: float | None = None
    age_p99: float | None = None


@dataclass
class Problem:
    """Jobs of the sample that cannot be moved, or that the sink would not take."""

    kind: str
    reason: str
    jobs: int
    example: str
    """The id of one."""


@dataclass
class Inventory:
    """All of it."""

    library: str
    table: str
    counts: list[KindCount]
    sampled: int
    complete: bool
    """Whether the sample is all that waits."""
    problems: list[Problem]
    workers: list[dict[str, Any]] = field(default_factory=list)
    sessions: list[dict[str, Any]] = field(default_factory=list)
    grants: list[dict[str, Any]] = field(default_factory=list)

    def document(self) -> dict[str, Any]:
        return asdict(self)


def take_stock(
    database: Database, adoption: AdoptionSettings, sink: SinkSettings | None, sample: int = SAMPLE
) -> Inventory:
    """Read it.

    Args:
        sink: where the jobs would go; None: nothing is known of that.
        sample: how many jobs are looked into.

    Raises:
        ActionRequired: the tables are not there, or not those of the library.
    """
    library: Library = adoption.at
    with _explained(adoption.at), database.transaction() as conn:
        counts = _counts(conn, adoption)
        limits = {**library.values(), **filters(adoption), "limit": sample, "bytes": SAMPLE_BYTES, "copying": False}
        jobs = _rows(conn, "sample", library, "sample", limits)
        schema, table = library.table
        cursor = conn.cursor(row_factory=dict_row)
        workers = (
            cursor.execute(library.statement("workers"), library.values()).fetchall() if library.has("workers") else []
        )
        sessions = cursor.execute(statement("adopt/inventory/sessions")).fetchall()
        grants = cursor.execute(statement("adopt/inventory/grants"), {"schema": schema, "table": table}).fetchall()
    _describe(counts, jobs)
    problems = _problems(adoption, sink, jobs)
    complete = len(jobs) < sample
    return Inventory(
        library.name, f"{schema}.{table}", counts, len(jobs), complete, problems, workers, sessions, grants
    )


def count_jobs(database: Database, adoption: AdoptionSettings) -> list[KindCount]:
    """Only the counts.

    Raises:
        ActionRequired: as `take_stock`.
    """
    with _explained(adoption.at), database.transaction() as conn:
        return _counts(conn, adoption)


@contextmanager
def _explained(library: Library) -> Iterator[None]:
    try:
        yield
    except ActionRequired as error:
        raise ActionRequired(catalog.explain(error, library)) from error


def _counts(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> list[KindCount]:
    conn.execute(statement("adopt/inventory/begin"))
    wrong = catalog.problems(conn, adoption.at)
    if wrong:
        raise ActionRequired("; ".join(wrong))
    asked = {**adoption.at.values(), **filters(adoption)}
    return [_count(**row) for row in _rows(conn, "counts", adoption.at, "inventory", asked)]


def _rows(
    conn: psycopg.Connection[Any], name: str, library: Library, inner: str, asked: dict[str, Any]
) -> list[dict[str, Any]]:
    cursor = conn.cursor(row_factory=dict_row)
    cursor.adapters.register_loader("text", LenientText)
    return cursor.execute(
        SQL(statement(f"adopt/inventory/{name}")).format(**{inner: library.statement(inner)}), asked
    ).fetchall()


def _count(oldest: float | None, recent: int | None, **row: Any) -> KindCount:
    return KindCount(**row, oldest_seconds=oldest, per_second=None if recent is None else recent / HOUR_S)


def _describe(counts: Sequence[KindCount], jobs: Sequence[dict[str, Any]]) -> None:
    """Percentiles of what was sampled."""
    sizes: defaultdict[tuple[str | None, str | None], list[int]] = defaultdict(list)
    ages: defaultdict[tuple[str | None, str | None], list[float]] = defaultdict(list)
    for job in jobs:
        sizes[job["kind"], job["queue"]].append(job["size"] or 0)
        if job["age"] is not None:
            ages[job["kind"], job["queue"]].append(float(job["age"]))
    for count in counts:
        of_kind, old = sorted(sizes[count.kind, count.queue]), sorted(ages[count.kind, count.queue])
        count.sampled = len(of_kind)
        if of_kind:
            count.size_p50, count.size_p99 = _at(of_kind, 0.5), _at(of_kind, 0.99)
        if old:
            count.age_p50, count.age_p99 = _at(old, 0.5), _at(old, 0.99)


def _at(values: list[Any], part: float) -> Any:
    return values[min(len(values) - 1, int(len(values) * part))]


def _problems(adoption: AdoptionSettings, sink: SinkSettings | None, jobs: Sequence[dict[str, Any]]) -> list[Problem]:
    counts: Counter[tuple[str, str]] = Counter()
    examples: dict[tuple[str, str], str] = {}
    accepts = SinkLimits(sink)
    for row in jobs:
        size, body = row["size"], row["body"]
        if body is None and size is not None and size <= adoption.message_bytes:
            continue  # It was not read.
        given = {name: value for name, value in row.items() if name not in ("size", "age", "body")}
        if body is None or size > adoption.message_bytes:
            job: Job | Left = Left(row["id"], row["kind"] or "", "its body is missing or too large")
        else:
            job = job_of(given, body)
        content = content_of(adoption, job) if isinstance(job, Job) else job
        reason = content.reason if isinstance(content, Left) else None
        if isinstance(content, Content) and isinstance(job, Job):
            reason = accepts.refusal(adoption, job, content)
        if reason is not None:
            found = row["kind"] or "", reason
            counts[found] += 1
            examples.setdefault(found, row["id"])
    return [Problem(kind, reason, jobs, examples[kind, reason]) for (kind, reason), jobs in counts.most_common()]
