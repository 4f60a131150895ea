"""Detects that the jobs which stay in the native table at 100% are not being run."""

import time
from contextlib import suppress
from typing import Any, Final, NamedTuple

from psycopg import Connection, Error
from psycopg.sql import SQL, Composable

from relay.adopt.cutover.steps import read_state
from relay.adopt.cutover.stranded import Fault
from relay.adopt.inventory.backlog import WATCH_INTERVAL_S, WATCH_S
from relay.adopt.inventory.report import count_jobs
from relay.adopt.libraries import table_checks
from relay.adopt.libraries.sql_parts import part
from relay.adopt.libraries.table_locks import begin_reading
from relay.adopt.library import Library
from relay.adopt.polling.skipped import SAMPLE, sampled, skipped_rows
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.database.failures import is_row_error
from relay.errors import ActionRequired
from relay.runtime.terminal import counted

LATE_S: Final = 900.0
"""Seconds for which a job must have been due. A worker for a few jobs may be started only now and then."""


class LateJobs(NamedTuple):
    text: str
    has_worker: bool
    """True if a native worker is alive. It may be busy, or may not listen to the jobs' queues."""


DueJobs = dict[str, float]
"""The seconds for which each job has been due, by its id; 0 if the table does not record that."""


def late_jobs(
    database: Database, adoption: AdoptionSettings, sink: SinkSettings | None = None, max_age_s: float = 0.0
) -> LateJobs | None:
    """Describe the due jobs that cannot move, if the oldest is late. None if this role cannot read the table."""
    state = read_state(database, adoption.name) if adoption.workers_remain else None
    if state is None or state.share < 100:
        return None
    late_s = max(max_age_s, LATE_S)
    with suppress(ActionRequired):
        jobs = _read_staying(database, adoption, sink, late_s)
        oldest_id = max(jobs, key=jobs.__getitem__, default=None)
        if oldest_id is None or jobs[oldest_id] <= late_s:
            return None
        text = (
            f"the jobs table has {counted(len(jobs), 'due job')} that cannot move. The oldest has the id {oldest_id}, "
            f"and has been due for {jobs[oldest_id]:,.0f} seconds"
        )
        if _has_worker(database, adoption) or _is_any_taken(database, adoption, set(jobs)):
            return LateJobs(f"{text}, so check that an existing worker listens to their queues", has_worker=True)
        return LateJobs(f"{text}, and no existing worker runs them", has_worker=False)
    return None


def fault(database: Database, adoption: AdoptionSettings, max_age_s: float = 0.0) -> Fault | None:
    """Return a fault if jobs that cannot move are late, and no native worker is alive."""
    late = late_jobs(database, adoption, max_age_s=max_age_s)
    if late is None or late.has_worker:
        return None
    return Fault("cutover_jobs_unattended", f"{late.text}; start one, and see", f"relay cutover status {adoption.name}")


def _read_staying(database: Database, adoption: AdoptionSettings, sink: SinkSettings | None, late_s: float) -> DueJobs:
    """Return the due jobs that cannot move. Reading bodies is slow, so they are examined only if a job is late."""
    with database.transaction() as conn:
        begin_reading(conn, adoption.adapter)
        table_checks.check(conn, adoption, thorough=False)
        jobs = read_left_out(conn, adoption)
        ordinary_jobs = _read_ordinary(conn, adoption)
        if max(ordinary_jobs.values(), default=0.0) > late_s:
            # This finds the rows for which an expression of a custom table fails.
            table_checks.check(conn, adoption)
            rows = skipped_rows(conn, adoption, sink, sampled(conn, adoption, SAMPLE))
            skipped_ids = {*(row["id"] for row, _ in rows), *adoption.adapter.waiting_left_out()}
            jobs |= {job_id: due_s for job_id, due_s in ordinary_jobs.items() if job_id in skipped_ids}
    return jobs


def read_left_out(conn: Connection[Any], adoption: AdoptionSettings) -> DueJobs:
    """Return the due jobs that `sample` leaves out, because they depend on a feature of their library."""
    library = adoption.adapter
    opposite = _opposite_condition(library)
    return _read_due(conn, adoption, library.statement("sample", **opposite)) if opposite else {}


def _read_ordinary(conn: Connection[Any], adoption: AdoptionSettings) -> DueJobs:
    """Return the due jobs of `sample`. Rows with a failing expression are included, unless one fails this query."""
    library = adoption.adapter
    try:
        with conn.transaction():
            return _read_due(conn, adoption, library.for_new_rows().statement("sample"))
    except Error as error:
        if not is_row_error(error):
            raise
    library.leave_out_failing_rows(conn)
    return _read_due(conn, adoption, library.statement("sample"))


def _opposite_condition(library: Library) -> dict[str, Composable]:
    """Return the placeholder with which a built-in library's `sample` leaves jobs out, with its opposite value."""
    names = library.names() if library.statements is None and library.has("skipped") else {}
    if "ordinary" in names:
        return {"ordinary": SQL(statement("adopt/cutover/staying/unless")).format(condition=names["ordinary"])}
    if "reason" not in names:
        return {}
    reason = SQL(statement("adopt/cutover/staying/unless_reason")).format(reason=names["reason"])
    # BullMQ's condition `free` also has the filter by kinds, which must not be inverted.
    return {"free": part(library, "free", reason=reason)} if "free" in names else {"reason": reason}


def _read_due(conn: Connection[Any], adoption: AdoptionSettings, sample: Composable) -> DueJobs:
    query = SQL(statement("adopt/cutover/staying/due")).format(sample=sample)
    params = {**adoption.adapter.values(), **adoption.filters, "limit": SAMPLE, "copying": False}
    return dict(conn.execute(query, params).fetchall())


def _has_worker(database: Database, adoption: AdoptionSettings) -> bool:
    library = adoption.adapter
    if not library.has("workers"):
        return any(count.running for count in count_jobs(database, adoption))
    with database.transaction() as conn:
        begin_reading(conn, library)
        return conn.execute(library.statement("workers"), library.values()).fetchone() is not None


def _is_any_taken(database: Database, adoption: AdoptionSettings, job_ids: set[str]) -> bool:
    """Return whether one of the jobs leaves within `WATCH_S`. Some libraries show a worker only while it has a job."""
    deadline = time.monotonic() + WATCH_S
    while time.monotonic() < deadline:
        time.sleep(WATCH_INTERVAL_S)
        with database.transaction() as conn:
            begin_reading(conn, adoption.adapter)
            due_ids = {*read_left_out(conn, adoption), *_read_ordinary(conn, adoption)}
        if job_ids - due_ids:
            return True
    return False
