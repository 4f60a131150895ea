"""The head start of a table of your own: a trigger delays a new job, and notes that in `relay.delayed_jobs`.

A time in whole seconds cannot tell a delayed job from one that was scheduled for that second, but the note can. A relay
gives a noted job its own time back, and moves it like any due job, in one transaction. If no relay does, the delay
passes, and a native worker runs the job.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import psycopg
from psycopg.sql import SQL, Composable, Composed, Identifier

from relay.adopt.libraries.custom_table.delay_column import DelayColumn
from relay.adopt.libraries.custom_table.fragments import literal
from relay.adopt.libraries.table import Table
from relay.adopt.library import identifier
from relay.adopt.polling.transfer import JOB_ERRORS
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.database.bisection import bisect_batch
from relay.database.failures import is_row_error

SETTLING_S: Final = 0.25
"""Seconds for which relays leave a delayed job alone, but at most a quarter of the head start.

Many applications save a new job once more, right after its insert. If the job had moved in between, it would run twice.
"""
ENDED_AT_ONCE: Final = 1000
"""The most delays that one transaction ends without moving their jobs."""


class Ended(NamedTuple):
    """The result of ending some delays."""

    notes: int = 0
    """The number of deleted notes, including void ones."""
    jobs: int = 0
    """The number of jobs that got their own time back."""
    more: bool = False
    """True if further notes were too young, or beyond the limit."""


class _Note(NamedTuple):
    place: str
    job_id: str
    original: str | None
    delayed: str


def trigger_source(conn: psycopg.Connection[Any], adoption: AdoptionSettings, column: DelayColumn) -> str:
    """Return the body of the trigger function that delays and notes jobs. Call `table_checks.problems` first."""
    table = Table.of(adoption.adapter).for_new_rows()
    name = literal(Identifier(*table.table).as_string(conn))
    job = _sql("job", table=name)
    body = _sql(
        "body", column=identifier(column.name), time=column.time, checks=column.passes_checks(),
        waiting=table.names()["waiting"], sample=table.statement("sample", jobs=job), job=job,
        table=name, is_precise=literal(table.is_delay_precise()),
        **{moment: column.value(_sql(moment)) for moment in ("past", "noted_end", "published_end")},
    )  # fmt: skip
    values = {"adoption": adoption.name, "seconds": adoption.head_start, "limit": 1}
    return psycopg.ClientCursor(conn).mogrify(body, {**table.values(), **adoption.filters, **values})


class Delays:
    """Ends the delays of one adoption's jobs. Each method works in the open transaction of `conn`."""

    def __init__(self, adoption: AdoptionSettings) -> None:
        self._adoption = adoption

    def end_for_move(self, conn: psycopg.Connection[Any], limit: int) -> Ended:
        """Make up to `limit` delayed jobs due, the oldest first. The caller moves them before it commits."""
        return self._end(conn, limit, min(SETTLING_S, self._adoption.head_start / 4))

    def end_late(self, conn: psycopg.Connection[Any], share: int) -> Ended:
        """Leave the jobs whose head start is over to native workers, or any delayed jobs at a `share` of 0."""
        return self._end(conn, ENDED_AT_ONCE, self._adoption.head_start if share else None)

    def _end(self, conn: psycopg.Connection[Any], limit: int, age_s: float | None) -> Ended:
        table = self._adoption.adapter
        if not isinstance(table, Table):
            return Ended()
        asked = {"adoption": self._adoption.name, "schema": table.table[0], "table": table.table[1]}
        found = conn.execute(_sql("lock_notes"), {**asked, "limit": limit + 1, "seconds": age_s}).fetchall()
        ripe = [(_Note(*note), is_ours) for *note, is_ours, is_ripe in found[:limit] if is_ripe]
        if not ripe:
            return Ended(more=bool(found))
        # A job whose own time cannot be restored keeps its delay, which passes by itself.
        ours = [note for note, is_ours in ripe if is_ours]
        parts = bisect_batch(ours, lambda part: _restore(conn, table, part), _is_about_a_job).results if ours else []
        kept = {place for _, waiting in parts for place in waiting}
        places = [note.place for note, _ in ripe if note.place not in kept]
        conn.execute(_sql("delete_notes"), {"places": places})
        return Ended(len(places), sum(jobs for jobs, _ in parts), more=len(found) > len(ripe))


def _restore(conn: psycopg.Connection[Any], table: Table, notes: list[_Note]) -> tuple[int, list[str]]:
    """Give the noted jobs their own time back. Returns their number, and the places of the notes that must wait.

    A note waits while somebody has locked its job, or an earlier job of its key.
    """
    if (column := table.delay_column) is None:
        return 0, []
    names = {**table.names(), "column": identifier(column.name), "type": SQL(column.type)}
    places, ids, originals, delayed = map(list, zip(*notes, strict=True))
    asked = {**table.values(), "name": column.name, "ids": ids, "originals": originals, "delayed": delayed}
    free, waiting, waiting_keys = [], [], set()
    with conn.transaction():
        for nth, key, relation, row in conn.execute(_sql("lock_jobs", **names), asked).fetchall():
            if row is None or (key is not None and key in waiting_keys):
                waiting.append(places[nth - 1])
                waiting_keys.add(key)
            else:
                free.append((relation, row, originals[nth - 1]))
        if free:
            changes = dict(zip(("relations", "rows", "originals"), map(list, zip(*free, strict=True)), strict=True))
            conn.execute(statement("adopt/polling/transfer/enter_schema"), {"schema": table.table[0]})
            conn.execute(_sql("restore", **names), changes)
            conn.execute(statement("adopt/polling/transfer/leave_schema"))
    return len(free), waiting


def _is_about_a_job(error: Exception) -> bool:
    return isinstance(error, JOB_ERRORS) or is_row_error(error)


def _sql(name: str, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/cutover/delays/{name}").rstrip()).format(**parts)
