"""Detects that the jobs which stay in the native table at 100% are not being run."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple

from relay.adopt.cutover.steps import read_state
from relay.adopt.cutover.stranded import Fault
from relay.adopt.inventory.backlog import count_backlog, workers_take_rows
from relay.adopt.inventory.report import count_jobs, read_skipped
from relay.adopt.libraries.table_locks import begin_reading
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.errors import ActionRequired
from relay.runtime.terminal import counted

LATE_S: Final = 900.0
"""Seconds for which a job must have been due. A worker for a few jobs may be started only now and then."""


class LateJobs(NamedTuple):
    text: str
    has_worker: bool
    """True if a native worker is alive. It may be busy, or may not listen to the jobs' queues."""


def late_jobs(
    database: Database, adoption: AdoptionSettings, sink: SinkSettings | None = None, max_age_s: float = 0.0
) -> LateJobs | None:
    """Describe the due jobs if some cannot move, and the oldest is late. None if this role cannot read the table."""
    state = read_state(database, adoption.name) if adoption.workers_remain else None
    if state is None or state.share < 100:
        return None
    with suppress(ActionRequired):
        backlog = count_backlog(database, adoption, 100, with_staying=True)
        age_s = backlog.oldest_seconds or 0.0
        if age_s <= max(max_age_s, LATE_S) or not (skipped := read_skipped(database, adoption, sink)):
            return None
        text = (
            f"the jobs table has {counted(backlog.rows, 'due job')}, the oldest for {age_s:,.0f} seconds. Jobs such as "
            f"{skipped[0].kind} cannot move"
        )
        if _has_worker(database, adoption):
            return LateJobs(f"{text}, so check that an existing worker listens to their queues", has_worker=True)
        return LateJobs(f"{text}, and no existing worker runs them", has_worker=False)
    return None


def fault(database: Database, adoption: AdoptionSettings, max_age_s: float = 0.0) -> Fault | None:
    """Return a fault if jobs that cannot move are late, and no native worker is alive."""
    late = late_jobs(database, adoption, max_age_s=max_age_s)
    if late is None or late.has_worker:
        return None
    return Fault("cutover_jobs_unattended", f"{late.text}; start one, and see", f"relay cutover status {adoption.name}")


def _has_worker(database: Database, adoption: AdoptionSettings) -> bool:
    library = adoption.adapter
    if library.has("workers"):
        with database.transaction() as conn:
            begin_reading(conn, library)
            is_seen = conn.execute(library.statement("workers"), library.values()).fetchone() is not None
    else:
        is_seen = any(count.running for count in count_jobs(database, adoption))
    # Some libraries show a worker only while it holds a job.
    return is_seen or workers_take_rows(database, adoption, 0, with_staying=True)
