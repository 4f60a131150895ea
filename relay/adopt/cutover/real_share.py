"""Estimates the share that relays really take, and finds the likely reason if it is far from the one that is set."""

import math
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from psycopg.sql import SQL

from relay.adopt.cutover import head_start
from relay.adopt.cutover.stranded import Fault
from relay.adopt.libraries.table import Table
from relay.adopt.polling.skipped import Skipped
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database
from relay.errors import ActionRequired
from relay.runtime.terminal import counted

MIN_MEASURED_JOBS: Final = 20
"""The minimum number of jobs that must have left the table before a measured share is reported."""
RECENT_JOBS: Final = 200
"""The minimum number of jobs for which a recent period is used instead of the whole time at this share."""
RECENT_PERIODS_S: Final = (600.0, 3600.0, 6 * 3600.0)
FEW_KEYS: Final = 20
"""With at most this many distinct keys, hashing the keys is unlikely to yield the configured share."""


class MeasuredShare(NamedTuple):
    """The percentage that relays took of the `jobs` that left the native table in some period."""

    share: int
    jobs: int

    def is_far_from(self, share: int) -> bool:
        """Return whether the difference from `share` is large, and exceeds three standard errors."""
        standard_error = math.sqrt(share * (100 - share) / self.jobs)
        return abs(self.share - share) > max(share / 5, 3 * standard_error, 3)


class ShareGap(NamedTuple):
    """A real share that is far from the one that is set. The field names are JSON keys."""

    measured: int
    jobs: int
    """The number of jobs that `measured` is based on."""
    code: str
    """The code of the likely reason, from `_low_share_reasons` or `_high_share_reasons`."""
    reason: str

    def text(self, share: int) -> str:
        return f"relays take about {self.measured} % of the jobs, not {share} %. The likely reason: {self.reason}"


def inserts_per_move(adoption: AdoptionSettings) -> int:
    """Return how many inserts into the native table a relay usually causes by moving a job; see `undelay`."""
    reinserts_job = adoption.head_start and adoption.adapter.time_column() and adoption.adapter.has("undelay")
    return 1 if reinserts_job else 0


def measure(
    database: Database, adoption: AdoptionSettings, waiting: int
) -> tuple[MeasuredShare | None, MeasuredShare | None]:
    """Return two estimates of the real share: since the share was set, and for a recent period.

    The second uses the shortest period that has enough jobs. If no period does, it equals the first.

    There is no estimate if too few jobs have left, or if the adoption filters by queue or kind: PostgreSQL counts
    inserts only for the whole table, and some seconds late.

    Args:
        waiting: the number of due and scheduled jobs in the native table.
    """
    if adoption.queues is not None or adoption.kinds is not None:
        return None, None
    reinserts = inserts_per_move(adoption)

    def measure_since(name: str, seconds: float | None = None) -> MeasuredShare | None:
        params = {"adoption": adoption.name, "seconds": seconds, "reinserts": reinserts}
        rows = database.query(statement(f"adopt/cutover/status/{name}"), params)
        if not rows or None in rows[0]:
            return None
        ((moved, inserts, waiting_before),) = rows
        departed_jobs = max(inserts - reinserts * moved + waiting_before - waiting, moved)
        # The count of inserts starts again with a new table, or after a reset of the statistics.
        if inserts < 0 or departed_jobs < MIN_MEASURED_JOBS:
            return None
        return MeasuredShare(round(100 * moved / departed_jobs), departed_jobs)

    overall_estimate = measure_since("measured_share")
    for period_s in RECENT_PERIODS_S:
        recent_estimate = measure_since("recent_share", period_s)
        if recent_estimate and recent_estimate.jobs >= RECENT_JOBS:
            return overall_estimate, recent_estimate
    return overall_estimate, overall_estimate


def inserts_per_second(database: Database, adoption: AdoptionSettings) -> float | None:
    """Return the rate of new jobs in about the last minute, from PostgreSQL's count of inserts; None if it is unknown.

    Unlike the table's rows, that count includes the jobs that are finished and deleted.
    """
    if adoption.queues is not None or adoption.kinds is not None:
        return None
    query = statement("adopt/cutover/status/insert_rate").format(counts=statement("adopt/cutover/throttle/counts"))
    rows = database.query(query, {**head_start.names(adoption), "reinserts": inserts_per_move(adoption)})
    return next((float(rate) for (rate,) in rows if rate is not None and rate >= 0), None)


def reported_obstacles(
    database: Database, adoption: AdoptionSettings, listed: Sequence[Skipped]
) -> list[tuple[str, str]]:
    """Return the code and the text of each reason for a low share that only the running relays can know.

    Args:
        listed: the skipped jobs that the status already lists. Their reasons are not repeated.
    """
    params = {"adoption": adoption.name}
    known_reasons = {group.reason for group in listed}
    obstacles = [
        ("refused", f"relays have lately left {counted(jobs, 'job')} in the table, each because {reason}")
        for reason, jobs in database.query(statement("adopt/cutover/status/lately_skipped"), params)
        if reason not in known_reasons
    ]
    return obstacles + [
        (
            "slow_poll",
            f"relays use no head start, because polling the table takes {seconds:g} s. Index the waiting jobs, or "
            f"set head_start to more than {math.ceil(4 * seconds)}s",
        )
        for (seconds,) in database.query(statement("adopt/cutover/status/slow_poll"), params)
    ]


def find_gap(
    database: Database, adoption: AdoptionSettings, share: int, measured: MeasuredShare | None, evidence: GapEvidence
) -> ShareGap | None:
    """Return the gap between the `share` that is set and the `measured` one; None if they are close."""
    if measured is None or not measured.is_far_from(share):
        return None
    reasons = (
        _low_share_reasons(database, adoption, share, evidence)
        if measured.share < share
        else _high_share_reasons(database, adoption, evidence)
    )
    return ShareGap(*measured, *next(reasons))


class GapEvidence(NamedTuple):
    """The findings of a cut-over's status that may explain a `ShareGap`."""

    faults: Sequence[Fault]
    stops: Sequence[str]
    """The reasons why jobs do not reach the broker, such as a paused sink."""
    is_full: bool
    """True if as many messages wait as `ahead` allows."""
    native_due: int
    skipped: int
    """The number of jobs in the native table that cannot move."""
    reported: Sequence[tuple[str, str]] = ()
    """The result of `reported_obstacles`."""


def _low_share_reasons(
    database: Database, adoption: AdoptionSettings, share: int, evidence: GapEvidence
) -> Iterator[tuple[str, str]]:
    """Yield the code and the text of each reason for a share that is too low, the most likely first."""
    yield from ((fault.code, fault.text()) for fault in evidence.faults if fault.code != "reserved_jobs_stranded")
    yield from (("stopped", line) for line in evidence.stops)
    if evidence.is_full:
        yield "sink_full", f"the sink is slower than the new jobs, so {adoption.ahead:,} of them wait (ahead)"
    yield from evidence.reported
    if not head_start.is_possible(adoption):
        yield "no_head_start", head_start.no_head_start_warning(adoption)
    yield from (("no_trigger", line) for line in head_start.missing(database, adoption))
    if share < 100:
        yield from _few_keys(database, adoption)
    with database.transaction() as conn:
        lacks = head_start.missing_grants(conn, adoption)
    yield from (("no_grants", lack.warning("head start")) for lack in lacks)
    if evidence.skipped:
        yield "skipped", "some jobs cannot move, and are left to the existing workers"
    yield (
        "unknown",
        "existing workers get jobs that have no head start, such as scheduled jobs and retries, or their claim ignores "
        "it; see: relay docs migrating/cutover.md#head-start",
    )


def _high_share_reasons(
    database: Database, adoption: AdoptionSettings, evidence: GapEvidence
) -> Iterator[tuple[str, str]]:
    """Yield the code and the text of each reason for a share that is too high, the most likely first."""
    yield from _few_keys(database, adoption)
    if evidence.native_due:
        yield "native_backlog", f"existing workers do not keep up with their jobs; due jobs: {evidence.native_due:,}"
    yield "unknown", "some keys have most of the jobs, or PostgreSQL has not counted the latest inserts yet"


def _few_keys(database: Database, adoption: AdoptionSettings) -> Iterator[tuple[str, str]]:
    # Neither source of keys is complete: the table may delete finished jobs, and the ledger has only moved jobs.
    counts = database.query(statement("adopt/cutover/status/delivered_keys"), {"adoption": adoption.name})
    if isinstance(adoption.adapter, Table) and adoption.adapter.options.key:
        query = SQL(statement("adopt/cutover/status/native_keys")).format(**adoption.adapter.names())
        # An expression may fail for a finished row.
        with suppress(ActionRequired), database.transaction() as conn:
            counts += conn.execute(query, adoption.adapter.values()).fetchall()
    keys = max(keys for keys, _ in counts)
    jobs = max(jobs for _, jobs in counts)
    if jobs >= MIN_MEASURED_JOBS and keys <= min(FEW_KEYS, jobs // 2):
        yield "few_keys", f"the percentage applies to keys, and there are few: {keys} in a sample of {jobs:,} jobs"
