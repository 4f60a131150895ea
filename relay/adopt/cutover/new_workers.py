"""Asks the broker whether the new workers run the jobs that a cut-over moves."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Final, NamedTuple

from relay.adopt.inventory.examples import examples
from relay.adopt.libraries import table_checks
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
CLOCK_MARGIN_S: Final = 60.0
"""Seconds by which a job's failure may precede the record of its delivery."""


class Concern(NamedTuple):
    """A sign that moved jobs are not being done. The field names are JSON keys."""

    text: str
    blocks: bool
    """True if the cut-over must not finish."""


def check_new_workers(
    database: Database, adoption: AdoptionSettings, sink: SinkSettings, *, thorough: bool = False
) -> Iterator[Concern]:
    """Yield the unread queues and the failing kinds among this adoption's. `thorough` covers all of its deliveries."""
    if not issubclass(sink.sink_class, KnowsWorkers | KeepsFailures):
        return
    params = {"adoption": adoption.name, "sink": sink.name, "limit": None if thorough else SAMPLE_DELIVERIES}
    deliveries = database.query(statement("adopt/cutover/status/delivered"), params)
    used_destinations = {destination for _, destination, *_ in deliveries if destination}
    try:
        with closing(sink.sink_class(sink.config)) as broker:
            if isinstance(broker, KnowsWorkers):
                for queue in broker.unread_queues(used_destinations | next_destinations(database, adoption, sink)):
                    text = f'no new worker reads the queue "{queue.name}", which has {counted(queue.jobs, "job")}'
                    yield Concern(text, queue.jobs > 0 and not queue.may_be_scaled_down)
            if isinstance(broker, KeepsFailures) and deliveries:
                since = min(first_at for *_, first_at in deliveries) - CLOCK_MARGIN_S
                errors_by_kind = defaultdict[str, list[str]](list)
                for kind, error in broker.failed_jobs(since):
                    errors_by_kind[kind].append(error)
                for kind, errors in errors_by_kind.items():
                    if jobs := sum(count for moved_kind, _, count, _ in deliveries if moved_kind == kind):
                        failures = f"{counted(len(errors), 'job')} of {kind} failed with {', '.join(sorted({*errors}))}"
                        yield Concern(f"{failures}, and {jobs:,} have moved", 2 * len(errors) > jobs)
    except SinkUnavailable as error:
        yield Concern(f"the new workers were not checked: {error.reason}", blocks=False)


def next_destinations(database: Database, adoption: AdoptionSettings, sink: SinkSettings) -> set[str]:
    """Return the destinations of the jobs that are next in the table."""
    rows = {}
    with suppress(ActionRequired), database.transaction() as conn:  # The status reports a table that cannot be read.
        conn.execute(statement("adopt/inventory/report/begin"))
        table_checks.check(conn, adoption, thorough=False)
        rows = {(row["queue"], row["kind"]): row for page in sampled(conn, adoption, SAMPLE_JOBS) for row in page}
    jobs = (job for row in rows.values() for job in examples(adoption, sink, [row], payload=False))
    return {job.destination for job in jobs if job.destination}
