"""Relays store periodic samples of a cut-over's job and message counts, and the dashboard plots them."""

from itertools import pairwise
from typing import Final, NamedTuple

from relay.adopt.cutover.faults import note_table
from relay.adopt.cutover.real_share import MIN_MEASURED_JOBS, inserts_per_move
from relay.adopt.inventory.report import count_jobs
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database

SAMPLE_INTERVAL_S: Final = 15.0
MAX_POINTS: Final = 180


class PlotPoint(NamedTuple):
    """One point of a cut-over's plots. Rates are in jobs per second since the point before, and shares in percent."""

    at: float
    """Seconds since 1970."""
    share: int
    measured_share: int | None
    """None if too few jobs have left the native table."""
    relay_rate: float
    native_rate: float
    """The estimated rate of jobs that left the native table without being moved by a relay."""
    relay_due: int
    native_due: int


def add_sample(database: Database, adoption: AdoptionSettings) -> None:
    """Store a sample, unless no cut-over is running or another relay just did. Raises as `count_jobs` does."""
    params = {"adoption": adoption.name, "sink": adoption.sink, "seconds": 0.9 * SAMPLE_INTERVAL_S}
    if not database.query(statement("adopt/cutover/samples/is_due"), params):
        return
    note_table(database, adoption)
    counts = count_jobs(database, adoption)
    schema, table = adoption.adapter.table
    ((_, _, inserts),) = database.query(statement("adopt/cutover/throttle/counts"), {"schema": schema, "table": table})
    due = sum(count.due for count in counts)
    scheduled = sum(count.scheduled for count in counts)
    native_counts = {
        "inserts": inserts,
        "reinserts": inserts_per_move(adoption),
        "due": due,
        "waiting": due + scheduled,
    }
    database.run(statement("adopt/cutover/samples/add"), params | native_counts)


def read_plot_points(database: Database, adoption: str) -> list[PlotPoint]:
    """Return the points of the last day, the oldest first."""
    points = []
    samples = database.query(statement("adopt/cutover/samples/read"), {"adoption": adoption, "most": MAX_POINTS})
    for before, after in pairwise(samples):
        seconds, _, written, moved, backlog_growth, _, _ = (new - old for old, new in zip(before, after, strict=True))
        sampled_at, share, *_, native_due, relay_due = after
        departed_jobs = max(written - backlog_growth, moved)
        measured_share = (
            round(100 * moved / departed_jobs) if departed_jobs >= MIN_MEASURED_JOBS and written >= 0 else None
        )
        points.append(
            PlotPoint(
                sampled_at,
                share,
                measured_share,
                moved / seconds,
                (departed_jobs - moved) / seconds,
                relay_due,
                native_due,
            )
        )
    return points
