"""The floor of a custom table: the value of its order column below which a mover does not look for rows.

While a session holds an old snapshot, vacuum cannot remove sent rows from the table's index, and every poll would read
them all. The floor skips those rows. It never rises above an unfinished row or the commit horizon, so a row that
commits late is still found. A row that is reset or backdated can lie below the floor, and is found by the next periodic
full scan.

No floor is used while a full scan is cheap, or if the rows of a key must move in order.
"""

from collections.abc import Hashable
from typing import Any, Final

import psycopg
from psycopg.sql import SQL, Composable, Identifier

from relay.adopt.libraries.custom_table.checks import TIMES
from relay.adopt.libraries.custom_table.fragments import LOCAL, TRUE, literal, part, raw
from relay.adopt.libraries.table import Table
from relay.basics.statements import statement
from relay.claims.commit_horizon import CommitHorizon
from relay.config.adoptions import AdoptionSettings
from relay.runtime.timers import Interval, period_s

CHEAP_S: Final = 0.002
"""The duration of a full scan, in seconds, below which no floor is used."""
RAISE_INTERVAL_S: Final = 0.5
FULL_SCAN_SHARE: Final = 0.01
"""The largest fraction of the time that full scans may take, unless they would be over `LONGEST_PAUSE_S` apart."""
LONGEST_PAUSE_S: Final = 30.0
MAX_ROWS: Final = 10_000
"""The number of waiting rows at which no floor is used, if the table is sorted by priority first.

In such a table, any waiting row may have the lowest value, so raising the floor must read them all.
"""


class ScanFloor:
    """Raises the floor of one adoption."""

    def __init__(self, adoption: AdoptionSettings) -> None:
        self._adoption = adoption
        self._has_nulls = False
        self.forget()

    def forget(self) -> None:
        """Scan from the start of the table again."""
        self._valid_for: tuple[str, Hashable] | None = None
        self._floor: str | None = None
        self._horizon: str | None = None
        self._commits = CommitHorizon[str | None](None)
        self._is_cheap = True
        self._raise_timer = Interval(RAISE_INTERVAL_S)
        self._full_scan = Interval(LONGEST_PAUSE_S)

    def current(self, conn: psycopg.Connection[Any], generation: Hashable, *, is_busy: bool) -> str | None:
        """Return the floor as text, or None to scan the whole table. Call this before a batch, in its transaction.

        Args:
            generation: a value that changes whenever rows may have returned below the floor. None if that can happen at
                any time.
            is_busy: rows have moved lately. An idle table whose scans are cheap is not measured again.
        """
        table = Table.of(self._adoption.adapter)
        may_have_floor = generation is not None and not self._has_nulls and table.failing is None
        column = table.floor_column if may_have_floor else None
        if column is None:
            self._valid_for = None
            return None
        if (column, generation) != self._valid_for:
            self.forget()
            self._valid_for = (column, generation)
            is_busy = True
        if (is_busy or not self._is_cheap) and self._raise_timer.is_due():
            self._raise_floor(conn, table, column)
        return None if self._is_cheap or self._has_nulls else self._floor

    def _raise_floor(self, conn: psycopg.Connection[Any], table: Table, column: str) -> None:
        is_full_scan = self._floor is None or self._full_scan.is_due()
        sql = table.sql
        definition = table.definition
        latest: Composable = SQL("null")
        is_past: Composable = TRUE
        if sql.types[column] in TIMES:
            now = part("now_local" if sql.types[column] == LOCAL else "now")
            latest = SQL(statement("adopt/polling/scan_floor/latest")).format(now=now)
            is_past = SQL(statement("adopt/polling/scan_floor/is_past")).format(column=raw(column), now=now)
        query = SQL(statement("adopt/polling/scan_floor/raise")).format(
            **{**table.names(), "above_floor": TRUE if is_full_scan else table.above_floor()},
            column=raw(column), type=SQL(sql.id_type(column)), latest=latest, is_past=is_past,
            is_nullable=literal(not (definition and definition.columns[column].not_null)),
        )  # fmt: skip
        params = {"floor": self._floor, "horizon": self._horizon, "table": Identifier(*table.table).as_string(conn)}
        limit = 1 if next(iter(sql.options.sorting)) == column else MAX_ROWS
        ((lowest_value, self._floor, rows, self._has_nulls, seconds, writers),) = conn.execute(
            query, {**table.values(), **self._adoption.filters, **params, "limit": limit}
        )
        if rows == MAX_ROWS:
            lowest_value = self._floor = None
        self._horizon = self._commits.saw(lowest_value or self._commits.next, writers) or self._horizon
        self._raise_timer.restart(period_s(seconds, 10 * FULL_SCAN_SHARE, shortest_s=RAISE_INTERVAL_S))
        if is_full_scan:
            self._is_cheap = seconds < CHEAP_S
            self._full_scan.restart(period_s(seconds, FULL_SCAN_SHARE, longest_s=LONGEST_PAUSE_S))
