"""Counts and samples the jobs in a library's table. It only reads, so it works on a standby too.

Counts cover the whole table. Sizes, ages and untranslatable jobs come from a sample of the oldest jobs.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from typing import Any, Final

import psycopg
from psycopg.rows import dict_row
from psycopg.sql import SQL

from relay.adopt.inventory import obstacles
from relay.adopt.inventory.abandoned import find_abandoned, is_searchable
from relay.adopt.inventory.definers import definer_warnings
from relay.adopt.inventory.examples import Example, examples
from relay.adopt.inventory.row_counts import exhausted_warnings
from relay.adopt.inventory.sample import Spread
from relay.adopt.libraries import table_checks
from relay.adopt.libraries.custom_table.unsent_columns import dropped_headers_warning
from relay.adopt.libraries.ruby.base import RubyLibrary
from relay.adopt.libraries.table import Table
from relay.adopt.libraries.table_locks import begin_reading
from relay.adopt.library import Library
from relay.adopt.polling.skipped import SAMPLE, Skipped, list_skipped, sampled
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.errors import ActionRequired
from sinks.shared.names import name_warnings

HOUR_S: Final = 3600


@dataclass
class KindCount:
    """Counts of the jobs of one kind in one queue of a native table; see `library.COUNTED`.

    The percentiles are of body sizes in bytes and of ages in seconds. They cover only the `sampled` jobs.
    """

    kind: str | None
    queue: str | None
    due: int
    scheduled: int
    furthest: str | None
    """The latest time for which one of the jobs is scheduled."""
    retrying: int
    failed: int
    running: int
    oldest_seconds: float | None
    per_second: float | None
    """Jobs written per second during the last hour; None if the table does not record when jobs were written."""
    sampled: int = 0
    size_p50: int | None = None
    size_p99: int | None = None
    age_p50: float | None = None
    age_p99: float | None = None


@dataclass
class Inventory:
    """The result of `relay adopt inventory` for one adoption. The field names are its JSON keys."""

    library: str
    table: str
    counts: list[KindCount]
    sampled: int
    complete: bool
    """True if the sample includes every waiting job."""
    problems: list[Skipped]
    """The jobs that cannot move, counted by kind and reason."""
    workers: list[dict[str, Any]] = field(default_factory=list)
    sessions: list[dict[str, Any]] = field(default_factory=list)
    """The database's sessions other than relays, counted by role and application. They need not use the table."""
    grants: list[dict[str, Any]] = field(default_factory=list)
    """The roles that may insert, update or delete jobs, each with these privileges."""
    unknown: list[str] = field(default_factory=list)
    """A warning for each column or table that the relay does not know, or lacks a grant for."""
    version: str | None = None
    """The version of the library's schema; None if it is unknown."""
    warnings: list[str] = field(default_factory=list)
    """Warnings about jobs that move but that consumers cannot run, and about a skewed rollout percentage."""
    examples: list[Example] = field(default_factory=list)
    """One job of each kind, as the sink would send it."""
    missing_grants: list[str] = field(default_factory=list)
    """The GRANT statements that the connected role needs to move the jobs, if it is a member of relay_worker."""

    def document(self) -> dict[str, Any]:
        return asdict(self)


def read_inventory(
    database: Database,
    adoption: AdoptionSettings,
    sink: SinkSettings | None,
    sample: int = SAMPLE,
    *,
    payload: bool = False,
    with_counts: bool = True,
) -> Inventory:
    """Count and sample the adoption's jobs. Also list native workers, database sessions, and who may write jobs.

    Args:
        sink: the sink whose limits the jobs are checked against; None: no such check.
        sample: the maximum number of jobs to examine.
        payload: leave the values in the examples unmasked.
        with_counts: False leaves out the counts and the search for abandoned rows, which read the whole table.

    Raises:
        ActionRequired: the tables are missing, or do not match the library, or a cut-over names a view or the like.
    """
    library = adoption.adapter
    with _explaining_errors(adoption.adapter), database.transaction() as conn:
        # Jobs can move out of a view or a foreign table, but the rollback of a cut-over cannot restore them there.
        if adoption.cutover is not None or library.table not in table_checks.adapt(conn, library):
            obstacles.require_real_table(conn, library)
        _begin_and_check(conn, adoption)
        counts = read_counts(conn, adoption) if with_counts else []
        missing_grants = obstacles.missing_grants(conn, adoption)
        pages = list(sampled(conn, adoption, sample))
        skipped_groups = list_skipped(conn, adoption, sink, pages)
        schema_warnings = table_checks.unknown(conn, adoption)
        version = _read_version(conn, library)
        schema, table = library.table
        cursor = conn.cursor(row_factory=dict_row)
        workers = (
            cursor.execute(library.statement("workers"), library.values()).fetchall() if library.has("workers") else []
        )
        sessions = cursor.execute(statement("adopt/inventory/report/sessions")).fetchall()
        grants = cursor.execute(
            statement("adopt/inventory/report/grants"), {"schema": schema, "table": table}
        ).fetchall()
        is_custom_cutover = adoption.cutover is not None and isinstance(library, Table)
        definer_notes = []
        if is_custom_cutover and adoption.head_start and library.options.head_start_by != "condition":
            definer_notes = definer_warnings(conn, library.table, library.options.head_start_by)
        abandoned = abandoned_warnings(conn, adoption) if with_counts else []
        warnings = exhausted_warnings(conn, adoption)
    jobs = [job for page in pages for job in page]
    _set_percentiles(counts, jobs)
    job_examples = examples(adoption, sink, jobs, payload=payload)
    kinds = [count.kind for count in counts] if with_counts else {job["kind"] for job in jobs}
    warnings += kind_warnings(adoption, sink, kinds)
    if is_custom_cutover:
        warnings += [*definer_notes, *_key_warnings(jobs)]
    if library.order_caveat and sink and sink.ordered:
        warnings.append(library.order_caveat)
    if isinstance(library, Table):
        warnings += _message_warnings(library, sink)
    warnings += abandoned
    skip_reasons = {group.reason for group in skipped_groups}
    warnings += [
        f"row {example.id} of {example.kind} would move, and then be dead: {example.refusal}"
        for example in job_examples
        if example.refusal and example.refusal not in skip_reasons
    ]
    return Inventory(
        library.name, f"{schema}.{table}", counts, len(jobs), len(jobs) < sample, skipped_groups, workers, sessions,
        grants, schema_warnings, version, warnings, job_examples, missing_grants,
    )  # fmt: skip


def abandoned_warnings(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> list[str]:
    """Warn of a bridge's rows that a former poller has claimed. Call `table_checks.check` first."""
    if not is_searchable(adoption) or Table.of(adoption.adapter).failing is not None:
        return []
    abandoned = find_abandoned(conn, adoption)
    return [abandoned.text] if abandoned else []


def _message_warnings(table: Table, sink: SinkSettings | None) -> list[str]:
    """Warn of message ids that may repeat, and of headers that the sink drops."""
    header_warning = dropped_headers_warning(table, sink) if sink else None
    return [warning for warning in (table.message_id_warning, header_warning) if warning]


def _key_warnings(jobs: Sequence[dict[str, Any]]) -> list[str]:
    keys = Counter(job["key"] for job in jobs if job["key"] is not None)
    spread = Spread(len(jobs), len(keys), max(keys.values(), default=0))
    if not spread.is_skewed:
        return []
    return [
        f"one key has {spread.top_count:,} of {spread.rows:,} jobs. All jobs of a key stay on one side, so the real "
        "share can be far from the one that is set; if they need no order, remove key from the adoption"
    ]


def read_skipped(
    database: Database, adoption: AdoptionSettings, sink: SinkSettings | None, sample: int | None = SAMPLE
) -> list[Skipped]:
    """Count the jobs that cannot move, by kind and reason.

    Args:
        sink: the sink whose limits the jobs are checked against; None: no such check.
        sample: the maximum number of jobs to examine, the oldest first; None: all.

    Raises:
        ActionRequired: the tables are missing, or do not match the library.
    """
    with _explaining_errors(adoption.adapter), database.transaction() as conn:
        _begin_and_check(conn, adoption)
        return list_skipped(conn, adoption, sink, sampled(conn, adoption, sample))


def read_overview(
    database: Database, adoption: AdoptionSettings, sink: SinkSettings | None, sample: int | None
) -> tuple[list[KindCount], list[Skipped], list[str]]:
    """Return the job counts, the counts of skipped jobs, and the inventory's `unknown` and `warnings` together.

    All three are read in one transaction. Arguments and errors are as for `read_skipped`.
    """
    with _explaining_errors(adoption.adapter), database.transaction() as conn:
        _begin_and_check(conn, adoption)
        counts = read_counts(conn, adoption)
        skipped = list_skipped(conn, adoption, sink, sampled(conn, adoption, sample))
        warnings = kind_warnings(adoption, sink, (count.kind for count in counts))
        return counts, skipped, [*table_checks.unknown(conn, adoption), *exhausted_warnings(conn, adoption), *warnings]


def read_kinds(database: Database, adoption: AdoptionSettings, sample: int) -> set[str | None]:
    """Return the kinds of the `sample` oldest jobs that wait.

    Raises:
        ActionRequired: the tables are missing, or do not match the library.
    """
    with _explaining_errors(adoption.adapter), database.transaction() as conn:
        _begin_and_check(conn, adoption)
        return {job["kind"] for page in sampled(conn, adoption, sample) for job in page}


def kind_warnings(adoption: AdoptionSettings, sink: SinkSettings | None, kinds: Iterable[str | None]) -> list[str]:
    """Return the warnings of `sink` about the names that its consumers would get for these kinds of native jobs."""
    # The translators of Ruby's libraries find the class in a job's body, and check it themselves.
    if sink is None or isinstance(adoption.adapter, RubyLibrary):
        return []
    return name_warnings(sink.options, filter(None, kinds))


def delivered_kind_warnings(database: Database, adoption: str, sink: SinkSettings) -> list[str]:
    """Return the warnings of `sink` about the names of the jobs that a cut-over has delivered lately."""
    rows = database.query(statement("adopt/names/delivered"), {"adoption": adoption, "sink": sink.name})
    return name_warnings(sink.options, (kind for (kind,) in rows))


def read_unknown(database: Database, adoption: AdoptionSettings) -> list[str]:
    """Return a warning for each of the library's columns and tables that the relay does not know or lacks a grant for.

    Raises:
        ActionRequired: the tables are missing, or do not match the library.
    """
    with _explaining_errors(adoption.adapter), database.transaction() as conn:
        _begin_and_check(conn, adoption)
        return table_checks.unknown(conn, adoption)


def count_jobs(database: Database, adoption: AdoptionSettings) -> list[KindCount]:
    """Count the native table's jobs by kind and queue, leaving the size and age percentiles unset.

    Raises:
        ActionRequired: the tables are missing, or do not match the library.
    """
    with _explaining_errors(adoption.adapter), database.transaction() as conn:
        _begin_and_check(conn, adoption)
        return read_counts(conn, adoption)


@contextmanager
def _explaining_errors(library: Library) -> Iterator[None]:
    try:
        yield
    except ActionRequired as error:
        raise ActionRequired(table_checks.explain(error, library)) from error


def _read_version(conn: psycopg.Connection[Any], library: Library) -> str | None:
    if library.has("version"):
        # The version is often in a separate table, which a move does not need a grant for.
        with suppress(psycopg.errors.InsufficientPrivilege), conn.transaction():
            row = conn.execute(library.statement("version"), library.values()).fetchone()
            return row[0] if row else None
    return None


def _begin_and_check(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> None:
    begin_reading(conn, adoption.adapter)
    table_checks.check(conn, adoption)


def read_counts(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> list[KindCount]:
    """Count the jobs by kind and queue. Call `table_checks.check` first."""
    cursor = conn.cursor(row_factory=dict_row)
    query = SQL(statement("adopt/inventory/report/counts")).format(inventory=adoption.adapter.statement("inventory"))
    rows = cursor.execute(query, {**adoption.adapter.values(), **adoption.filters})
    # Jobs that have been deleted cannot be counted.
    overrides = {"recent": None} if "delete" in adoption.adapter.finishing() else {}
    return [_to_kind_count(**row | overrides) for row in rows]


def _to_kind_count(oldest: float | None, recent: int | None, **row: Any) -> KindCount:
    return KindCount(**row, oldest_seconds=oldest, per_second=None if recent is None else recent / HOUR_S)


def _set_percentiles(counts: Sequence[KindCount], jobs: Sequence[dict[str, Any]]) -> None:
    """Set the sample size and the size and age percentiles of each of `counts` from the sampled `jobs`."""
    sizes: defaultdict[tuple[str | None, str | None], list[int]] = defaultdict(list)
    ages: defaultdict[tuple[str | None, str | None], list[float]] = defaultdict(list)
    for job in jobs:
        sizes[job["kind"], job["queue"]].append(job["size"] or 0)
        if job["age"] is not None:
            ages[job["kind"], job["queue"]].append(float(job["age"]))
    for count in counts:
        sorted_sizes = sorted(sizes[count.kind, count.queue])
        sorted_ages = sorted(ages[count.kind, count.queue])
        count.sampled = len(sorted_sizes)
        if sorted_sizes:
            count.size_p50 = _percentile(sorted_sizes, 0.5)
            count.size_p99 = _percentile(sorted_sizes, 0.99)
        if sorted_ages:
            count.age_p50 = _percentile(sorted_ages, 0.5)
            count.age_p99 = _percentile(sorted_ages, 0.99)


def _percentile(values: list[Any], fraction: float) -> Any:
    return values[min(len(values) - 1, int(len(values) * fraction))]
