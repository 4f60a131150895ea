"""Asks the broker whether the new workers run the jobs that a cut-over moves."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Final, NamedTuple

from relay.adopt.inventory.examples import examples
from relay.adopt.libraries import table_checks
from relay.adopt.libraries.table_locks import begin_reading
from relay.adopt.polling.skipped import sampled
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.errors import ActionRequired
from relay.runtime.terminal import counted
from sinks.base import SinkUnavailable
from sinks.window import KeepsFailures, KnowsWorkers

SAMPLE_JOBS: Final = 1000
"""The number of waiting jobs whose destinations are checked."""
SAMPLE_DELIVERIES: Final = 100_000
RECENT_S: Final = 3600.0
RECENT_FAILURES: Final = 10
"""The number of failures in the last `RECENT_S` seconds from which that period is also judged by itself."""
CLOCK_MARGIN_S: Final = 60.0
"""Seconds by which a job's failure may precede the record of its delivery."""


class Deliveries(NamedTuple):
    kind: str
    destination: str | None
    jobs: int
    first_at: float
    """The time of the first, in seconds since 1970."""


class Concern(NamedTuple):
    """A sign that moved jobs are not being done. The field names are JSON keys."""

    text: str
    blocks: bool
    """True if the cut-over must not finish."""


def check_new_workers(
    database: Database, adoption: AdoptionSettings, sink: SinkSettings, *, thorough: bool = False
) -> Iterator[Concern]:
    """Yield the unread queues and the failing kinds among this adoption's. `thorough` covers all of its deliveries."""
    if not issubclass(sink.sink_class, KnowsWorkers):
        if thorough and not sink.runs_jobs:
            yield Concern(f"the consumers of a {sink.type} sink are not checked, so check them yourself", blocks=False)
        return
    limit = None if thorough else SAMPLE_DELIVERIES
    deliveries = _read_deliveries(database, adoption, limit)
    destinations = {row.destination for row in deliveries if row.destination}
    try:
        with closing(sink.sink_class(sink.config)) as broker:
            for queue in broker.unread_queues(destinations | next_destinations(database, adoption, sink)):
                text = f'no new worker reads the queue "{queue.name}", which has {counted(queue.jobs, "job")}'
                yield Concern(text, queue.jobs > 0 and not queue.may_be_scaled_down)
            if isinstance(broker, KeepsFailures) and not broker.keeps_failures():
                yield Concern("failures are not checked, because jobs without retries leave no trace", blocks=False)
            # Earlier successes must not hide a kind that has begun to fail.
            recent = _failing_kinds(broker, _read_deliveries(database, adoption, limit, RECENT_S), RECENT_FAILURES)
            for kind, concern in _failing_kinds(broker, deliveries, 1).items():
                yield recent[kind] if kind in recent and recent[kind].blocks else concern
    except SinkUnavailable as error:
        yield Concern(f"the new workers were not checked: {error.reason}", blocks=False)


def _read_deliveries(
    database: Database, adoption: AdoptionSettings, limit: int | None, max_age_s: float | None = None
) -> list[Deliveries]:
    params = {"adoption": adoption.name, "sink": adoption.sink, "limit": limit, "max_age": max_age_s}
    return [Deliveries(*row) for row in database.query(statement("adopt/cutover/status/delivered"), params)]


def _failing_kinds(broker: KnowsWorkers, deliveries: list[Deliveries], min_failures: int) -> dict[str, Concern]:
    """Return a concern for each delivered kind with at least `min_failures`. It blocks if most jobs have failed."""
    errors_by_kind, concerns = defaultdict[str, list[str]](list), {}
    if deliveries:
        for kind, error in broker.failed_relay_jobs(min(row.first_at for row in deliveries) - CLOCK_MARGIN_S):
            errors_by_kind[kind].append(error)
    for kind, errors in errors_by_kind.items():
        if len(errors) >= min_failures and (jobs := sum(row.jobs for row in deliveries if row.kind == kind)):
            failures = f"{counted(len(errors), 'job')} of {kind} failed with {', '.join(sorted({*errors}))}"
            concerns[kind] = Concern(f"{failures}, while {jobs:,} moved", 2 * len(errors) > jobs)
    return concerns


def next_destinations(database: Database, adoption: AdoptionSettings, sink: SinkSettings) -> set[str]:
    """Return the destinations of the jobs that are next in the table."""
    rows = {}
    with suppress(ActionRequired), database.transaction() as conn:  # The status reports a table that cannot be read.
        begin_reading(conn, adoption.adapter)
        table_checks.check(conn, adoption, thorough=False)
        rows = {(row["queue"], row["kind"]): row for page in sampled(conn, adoption, SAMPLE_JOBS) for row in page}
    jobs = (job for row in rows.values() for job in examples(adoption, sink, [row], payload=False))
    return {job.destination for job in jobs if job.destination}
