"""Keeps a new bridge from moving rows while its table's former reader still runs.

A poller that selects, sends and then marks a row holds no lock meanwhile, so both would send that row.
"""

import time
from typing import Any, Final

import psycopg
from psycopg.sql import SQL, Composable, Composed

from relay.adopt.libraries.custom_table.fragments import COMMA, TRUE, raw
from relay.adopt.libraries.table import Table
from relay.adopt.polling.reading import read_rows, take_params
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.runtime.log import log

WATCHED_ROWS: Final = 1000
WATCH_INTERVAL_S: Final = 0.1
"""Seconds between two looks at the due rows. A row that is written and finished between them is not noticed."""


class Takeover:
    """Watches the due rows of a bridge that has never moved one. Its methods work in an open transaction."""

    def __init__(self, adoption: AdoptionSettings) -> None:
        self.is_over = not _may_wait(adoption)
        self.reason: str | None = None
        """Why the due rows wait, for an operator; None if no row is due."""
        self._adoption = adoption
        self._marks: dict[str, str | None] = {}
        """A hash of the columns that the condition reads in each watched row, by its id."""
        self._quiet_since = 0.0
        self._has_seen_reader = False
        self._logged_reason: str | None = None

    def is_pending(self, conn: psycopg.Connection[Any]) -> bool:
        """Return whether the bridge must still `watch`. Another relay may have taken the table over meanwhile."""
        if not self.is_over:
            params = {"table": ".".join(self._adoption.adapter.table), "adoption": self._adoption.name}
            ((self.is_over,),) = conn.execute(statement("adopt/polling/takeover/is_taken"), params)
        if self.is_over:
            self.reason = None
        return not self.is_over

    def watch(self, conn: psycopg.Connection[Any]) -> None:
        """Read the due rows, and end the wait if nobody has finished one for long enough."""
        table = Table.of(self._adoption.adapter)
        former_marks = self._marks
        was_finished = bool(former_marks) and self._is_any_finished(conn)
        self._marks = self._read(conn, "due_rows", [])
        self._has_seen_reader |= was_finished
        if was_finished or not former_marks:
            self._quiet_since = time.monotonic()
        wait_s = table.options.takeover_wait
        self.is_over = bool(self._marks) and time.monotonic() - self._quiet_since >= wait_s
        self.reason = self._explanation(wait_s) if self._marks else None
        if self.reason and self.reason != self._logged_reason:
            self._logged_reason = self.reason
            log.warning("rows wait", code="bridge_waits", adoption=self._adoption.name, reason=self.reason)

    def _is_any_finished(self, conn: psycopg.Connection[Any]) -> bool:
        """Return whether a watched row is gone, or a write has ended its waiting. Mere expiry writes nothing."""
        marks_now = self._read(conn, "watched_rows", list(self._marks))
        is_any_gone = marks_now.keys() != self._marks.keys()
        return is_any_gone or any(mark not in (None, self._marks.get(row)) for row, mark in marks_now.items())

    def _explanation(self, wait_s: float) -> str:
        rule = f"this new bridge starts once rows have been due for {wait_s:g} s without anybody else finishing one"
        if self._has_seen_reader:
            return f"something else has finished rows, so stop the table's old reader: {rule}"
        return f"the table's old reader may still run: {rule}"

    def _read(self, conn: psycopg.Connection[Any], name: str, ids: list[str]) -> dict[str, str | None]:
        table = Table.of(self._adoption.adapter)
        columns = COMMA.join([TRUE, *map(raw, _condition_columns(table))])
        query = _sql(name, **table.names(), columns=columns)
        params = {**take_params(self._adoption), "ids": ids, "limit": WATCHED_ROWS}
        return dict(read_rows(conn, self._adoption, query, params))


def _condition_columns(table: Table) -> list[str]:
    """Return the columns that decide whether a row waits. A condition's SQL may also name another table's columns."""
    names = table.sql.waiting_columns()
    columns = table.definition.columns.values() if table.definition else ()
    return [column.name for column in columns if column.name in names and column.is_readable]


def _may_wait(adoption: AdoptionSettings) -> bool:
    # A job library's workers claim their jobs, and a cut-over is made for running beside them.
    adapter = adoption.adapter
    is_bridge = adoption.is_bridge and adoption.cutover is None
    return is_bridge and isinstance(adapter, Table) and adapter.options.takeover_wait > 0


def _sql(name: str, /, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/polling/takeover/{name}")).format(**parts)
