"""The head start of a custom table: a trigger delays a new job, and writes a note to `relay.delayed_jobs`.

The note is needed because a time in whole seconds cannot distinguish a delayed job from a job that was scheduled for
that second. A relay restores the job's original time and moves the job in one transaction. If no relay does so, the
delay expires, and a native worker runs the job.
"""

from typing import Any, Final, NamedTuple

import psycopg
from psycopg.sql import SQL, Composable, Composed, Identifier

from relay.adopt.libraries.custom_table.delay_column import DelayColumn
from relay.adopt.libraries.custom_table.fragments import literal
from relay.adopt.libraries.table import Table
from relay.adopt.libraries.table_locks import update_of, write_lock_script
from relay.adopt.library import Library, identifier
from relay.adopt.polling.transfer import JOB_ERRORS
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.database.bisection import bisect_batch
from relay.database.failures import is_row_error

MOVE_GRACE_S: Final = 0.25
"""Seconds for which relays leave a delayed job alone, but at most a quarter of the head start.

Many applications save a new job once more, right after its insert. If the job had moved in between, it would run twice.
"""
MAX_ENDED_DELAYS: Final = 1000
"""The maximum number of delays that one transaction ends without moving their jobs."""


class EndedDelays(NamedTuple):
    """The result of ending some delays."""

    notes: int = 0
    """The number of deleted notes, including those whose job was no longer delayed."""
    jobs: int = 0
    """The number of jobs whose original time was restored."""
    more: bool = False
    """True if notes remain, because they were too recent or exceeded the limit."""


class _Note(NamedTuple):
    ctid: str
    job_id: str
    original: str | None
    delayed: str


def column_of(library: Library) -> DelayColumn | None:
    """Return the column that this kind of trigger would delay; None if there is none, as in any job library."""
    return library.delay_column if isinstance(library, Table) else None


def trigger_source(conn: psycopg.Connection[Any], adoption: AdoptionSettings, column: DelayColumn) -> str:
    """Return the body of the trigger function that delays and notes jobs. Call `table_checks.problems` first."""
    table = Table.of(adoption.adapter).for_new_rows()
    name = literal(Identifier(*table.table).as_string(conn))
    job = _sql("job", table=name)
    body = _sql(
        "body", column=identifier(column.name), time=column.time, checks=column.passes_checks(),
        waiting=table.names()["waiting"], sample=table.statement("sample", jobs=job), job=job,
        table=name, is_precise=literal(table.is_delay_precise()), enter_zone=table.sql.enter_zone(),
        delayed=table.sql.in_utc(_sql("delayed", column=identifier(column.name))),
        **{moment: column.value(_sql(moment)) for moment in ("past", "noted_end", "published_end")},
    )  # fmt: skip
    values = {"adoption": adoption.name, "seconds": adoption.head_start, "limit": 1}
    return psycopg.ClientCursor(conn).mogrify(body, {**table.values(), **adoption.filters, **values})


class Delays:
    """Ends the delays of one adoption's jobs. Each method works in the open transaction of `conn`."""

    def __init__(self, adoption: AdoptionSettings) -> None:
        self._adoption = adoption

    def end_for_move(self, conn: psycopg.Connection[Any], limit: int) -> EndedDelays:
        """Make up to `limit` delayed jobs due, the oldest first. The caller moves them before it commits."""
        return self._end(conn, limit, min(MOVE_GRACE_S, self._adoption.head_start / 4))

    def end_late(self, conn: psycopg.Connection[Any], share: int) -> EndedDelays:
        """Release the jobs whose head start is over to native workers. At a `share` of 0, release any delayed job."""
        return self._end(conn, MAX_ENDED_DELAYS, self._adoption.head_start if share else None)

    def _end(self, conn: psycopg.Connection[Any], limit: int, age_s: float | None) -> EndedDelays:
        table = self._adoption.adapter
        if not isinstance(table, Table):
            return EndedDelays()
        params = {"adoption": self._adoption.name, "schema": table.table[0], "table": table.table[1]}
        rows = conn.execute(_sql("lock_notes"), {**params, "limit": limit + 1, "seconds": age_s}).fetchall()
        ready_notes = [(_Note(*note), is_for_table) for *note, is_for_table, is_ready in rows[:limit] if is_ready]
        if not ready_notes:
            return EndedDelays(more=bool(rows))
        # If a job's original time cannot be restored, the job keeps its delay until that expires.
        table_notes = [note for note, is_for_table in ready_notes if is_for_table]
        results = []
        if table_notes:
            results = bisect_batch(table_notes, lambda part: _restore(conn, table, part), _is_caused_by_job).results
        kept_ctids = {ctid for _, waiting_ctids in results for ctid in waiting_ctids}
        ctids = [note.ctid for note, _ in ready_notes if note.ctid not in kept_ctids]
        conn.execute(_sql("delete_notes"), {"places": ctids})
        return EndedDelays(len(ctids), sum(jobs for jobs, _ in results), more=len(rows) > len(ready_notes))


def _restore(conn: psycopg.Connection[Any], table: Table, notes: list[_Note]) -> tuple[int, list[str]]:
    """Restore the jobs' original times. Return the number of restored jobs, and the ctids of the notes to keep.

    A note is kept while another session has locked its job, or an earlier job with the same key.
    """
    if (column := table.delay_column) is None:
        return 0, []
    names = {**table.names(), "column": identifier(column.name), "type": SQL(column.type)}
    note_ctids, ids, original_times, delayed_times = map(list, zip(*notes, strict=True))
    params = {**table.values(), "name": column.name, "ids": ids, "originals": original_times, "delayed": delayed_times}
    locked_jobs = []
    waiting_ctids = []
    waiting_keys = set()
    with conn.transaction():
        conn.execute(write_lock_script(conn, table, [update_of(table, column.name)], {}), prepare=False)
        for note_number, key, relation, job_ctid in conn.execute(_sql("lock_jobs", **names), params).fetchall():
            if job_ctid is None or (key is not None and key in waiting_keys):
                waiting_ctids.append(note_ctids[note_number - 1])
                waiting_keys.add(key)
            else:
                locked_jobs.append((relation, job_ctid, original_times[note_number - 1]))
        if locked_jobs:
            relations, job_ctids, locked_times = map(list, zip(*locked_jobs, strict=True))
            changes = {"relations": relations, "rows": job_ctids, "originals": locked_times}
            conn.execute(statement("adopt/polling/transfer/enter_schema"), {"schema": table.table[0]})
            conn.execute(_sql("restore", **names), changes)
            conn.execute(statement("adopt/polling/transfer/leave_schema"))
    return len(locked_jobs), waiting_ctids


def _is_caused_by_job(error: Exception) -> bool:
    return isinstance(error, JOB_ERRORS) or is_row_error(error)


def _sql(name: str, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/cutover/delays/{name}").rstrip()).format(**parts)
