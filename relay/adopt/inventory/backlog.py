"""The backlog of an adoption: the due rows of its table that relays should have moved."""

import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.sql import SQL

from relay.admin.source_tables import configured_adoptions
from relay.adopt.inventory.abandoned import Abandoned, find_abandoned, is_searchable, is_small
from relay.adopt.inventory.row_counts import count_excluded
from relay.adopt.libraries import table_checks
from relay.adopt.libraries.table import Table
from relay.adopt.libraries.table_locks import begin_reading
from relay.adopt.polling.mover import Mover
from relay.adopt.polling.reporter import not_started_notice
from relay.adopt.polling.rounds import Outcome
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import BaseSettings
from relay.database.connection import Database
from relay.errors import ActionRequired, RelayError
from relay.runtime.log import log
from relay.runtime.timers import Interval, period_s
from relay.telemetry.source_tables import MOST_COUNTED, Polling, SourceTable, read_source_tables

COUNT_INTERVAL_S: Final = 10.0
"""Seconds between counts. A count reaches the stats up to 15 seconds later, through the relay's registration."""
COUNT_TIME_FRACTION: Final = 0.02
"""The largest fraction of a relay's time that counting one table may take."""
MAX_COUNT_INTERVAL_S: Final = 60.0
"""The longest pause after a count that found rows, so that a backlog that is gone cannot raise an alert."""
SEARCH_TIME_FRACTION: Final = 0.0005
"""The largest fraction of a relay's time for counting excluded rows, and for searches that find no abandoned rows."""
MAX_TRACKED: Final = 100
"""The maximum number of rows whose age a relay tracks by id, in a table without timestamps."""
MAX_WATCHED: Final = 100
"""The number of rows that are watched to see whether native workers take any."""
WATCH_S: Final = 5.0
WATCH_INTERVAL_S: Final = 0.5
"""The seconds for which a check watches those rows before it fails, and the seconds between its counts."""


class Backlog(NamedTuple):
    rows: int
    """The number of due rows in the relays' share, among the first `MOST_COUNTED` waiting rows."""
    oldest_seconds: float | None
    """The seconds for which the oldest row has been due; 0 without rows, and None if the table has no timestamps."""
    is_capped: bool
    first_id: str | None
    last_id: str | None
    tracked_ids: list[str]
    """The ids of the tracked rows that are still due."""
    native_rows: int
    """The number of due rows that relays leave to native workers."""
    native_ids: list[str]
    """The ids of the first of those rows."""
    have_native_rows_moved: bool
    """True if, since an earlier count, those rows have become fewer, or one of the first has left."""


def count_backlog(
    database: Database,
    adoption: AdoptionSettings,
    share: int,
    left_out: Sequence[str] = (),
    tracked: Sequence[str | None] = (),
    *,
    earlier: Backlog | None = None,
    is_checked: bool = False,
) -> Backlog:
    """Count the adoption's backlog, without the ids `left_out`. Raises `ActionRequired` if the table cannot be read.

    Args:
        tracked: the ids of rows to look for.
        earlier: the count to compare with for `have_native_rows_moved`.
        is_checked: the adapter is known to match its tables.
    """
    adapter = adoption.adapter
    with database.transaction() as conn:
        begin_reading(conn, adoption.adapter)
        if not is_checked:
            table_checks.check(conn, adoption, thorough=False)
        if adapter.prefers_index_scan():
            conn.execute(statement("adopt/inventory/report/prefer_index"))
        query = SQL(statement("adopt/inventory/report/backlog")).format(sample=adapter.due_sample())
        params = {"limit": MOST_COUNTED, "share": share, "left_out": list(left_out), "tracked": list(tracked)}
        params |= {"copying": False, "scheduled": False, "head_start": 0}
        params["most_watched"] = MAX_WATCHED
        params["watched"] = earlier.native_ids if earlier else []
        params["earlier_rows"] = earlier.native_rows if earlier else 0
        (row,) = conn.execute(query, {**adapter.values(), **adoption.filters, **params})
    return Backlog(*row)


def search_table[T](
    search: Callable[[psycopg.Connection[Any], AdoptionSettings], T],
    database: Database,
    adoption: AdoptionSettings,
    share: int,
    *,
    only_if_small: bool = False,
) -> T | None:
    """Run a search for rows that are never sent, which may need a full scan. Returns None if workers may still run.

    Raises:
        RelayError: the table cannot be read, or is too large for `only_if_small`.
    """
    if share < 100 or not is_searchable(adoption):
        return None
    with database.transaction() as conn:
        begin_reading(conn, adoption.adapter)
        if only_if_small and not is_small(conn, Table.of(adoption.adapter)):
            raise ActionRequired("the table is too large for a quick search")
        return search(conn, adoption)


def partial_share_warning(name: str, share: int) -> str:
    """Return the warning for an adoption that has no other reader, but moves only some of its rows."""
    return (
        f'relays take only {share}% of the rows, and with native_workers = "none", nothing else reads the table. '
        f"Stop any old reader, and run: relay cutover set {name} 100. If workers run the rest, remove that setting"
    )


class BacklogWatch:
    """A relay's latest count of one adoption's backlog, which it reports in its registration."""

    def __init__(self, mover: Mover) -> None:
        self.timer = Interval(COUNT_INTERVAL_S)
        self._mover = mover
        self._adoption = mover.adoption
        self._report: dict[str, Any] = {}
        """The result of the last count. It is empty if that count failed, or the share is 0."""
        self._counted_at = time.monotonic()
        self._count_s = 0.0
        self._first_id: str | None = None
        self._moved = mover.moved
        self._round_seconds = dict(mover.round_seconds)
        self._first_seen_at: dict[str | None, float] = {}
        """The monotonic time at which a count first saw each row that has no timestamp, by id."""
        self._last_native_count: Backlog | None = None
        self._native_row_left_at: float | None = None
        """The monotonic time at which a count last saw that native workers had taken a row."""
        self._abandoned: Abandoned | None = None
        self._excluded_rows: dict[str, int] | None = None
        self._search_timer = Interval(0.0)
        self._excluded_timer = Interval(0.0)

    def count(self, database: Database) -> None:
        """Count again, and restart `timer`."""
        share = self._mover.mode.share
        self._search_abandoned(database, share)
        started = time.monotonic()
        try:
            self._report = self._new_report(database, share) if share else {}
            if self._mover.mode.may_return and not share:
                self._note_native_rows(count_backlog(database, self._adoption, 0, earlier=self._last_native_count))
        except RelayError:  # If the table cannot be read, the mover logs the reason.
            self._report = {}
        # Base the interval on the faster of the last two counts, so that one slow count does not delay the next.
        previous_s, self._count_s = self._count_s, time.monotonic() - started
        pause_s = period_s(min(previous_s, self._count_s), COUNT_TIME_FRACTION, shortest_s=COUNT_INTERVAL_S)
        self.timer.restart(min(pause_s, MAX_COUNT_INTERVAL_S if self._report.get("backlog") else math.inf))
        if self._report and self._excluded_timer.is_due():
            started = time.monotonic()
            with suppress(RelayError):
                self._excluded_rows = search_table(count_excluded, database, self._adoption, share)
            self._excluded_timer.restart(period_s(time.monotonic() - started, SEARCH_TIME_FRACTION))

    def _new_report(self, database: Database, share: int) -> dict[str, Any]:
        adoption = self._adoption
        has_workers = adoption.has_native_workers(share)
        backlog = count_backlog(
            database,
            adoption,
            # Without another reader, the rows outside the share become late too.
            100 if adoption.is_bridge else share,
            self._mover.poller.skip_list.current_ids() if has_workers else (),
            list(self._first_seen_at),
            earlier=self._last_native_count,
            # The mover shares the adapter, and checks it every few seconds.
            is_checked=bool(self._report) and not self._mover.last_round.problem,
        )
        self._note_native_rows(backlog)
        # All statements exclude the rows for which an expression fails, so the timestamps of those rows are unknown.
        unreadable_ids = [] if has_workers else adoption.adapter.waiting_left_out()
        # Abandoned rows count as due, so that they grow old and raise the alert for a late table.
        abandoned_count = self._abandoned.rows if self._abandoned else 0
        untimed_ids = [*unreadable_ids, None] if abandoned_count else [*unreadable_ids]
        if backlog.oldest_seconds is None:
            untimed_ids += [*backlog.tracked_ids, backlog.first_id, backlog.last_id][:MAX_TRACKED]
        now = time.monotonic()
        self._first_seen_at = {row_id: self._first_seen_at.get(row_id, now) for row_id in untimed_ids}
        seen_s = now - min(self._first_seen_at.values(), default=now)
        polling = self._measure_polling(backlog.first_id, now - self._counted_at)
        self._counted_at = now
        return {
            "backlog": backlog.rows + len(unreadable_ids) + abandoned_count,
            "oldest_seconds": round(max(backlog.oldest_seconds or 0.0, seen_s), 3),
            "is_capped": backlog.is_capped or abandoned_count >= MOST_COUNTED,
            "polling": polling.model_dump() if backlog.rows else None,
        }

    def _note_native_rows(self, backlog: Backlog) -> None:
        self._last_native_count = backlog if self._mover.mode.share < 100 else None
        if backlog.have_native_rows_moved:
            self._native_row_left_at = time.monotonic()

    def _measure_polling(self, first_id: str | None, elapsed_s: float) -> Polling:
        """Return what the mover has done since the previous count."""
        moved = self._mover.moved
        totals = dict(self._mover.round_seconds)
        adapter = self._adoption.adapter
        seconds = {outcome: total - self._round_seconds[outcome] for outcome, total in totals.items()}
        has_polled = moved > self._moved or seconds[Outcome.IDLE] > 0
        polling = Polling(
            rows_per_second=(moved - self._moved) / elapsed_s,
            busy_fraction=seconds[Outcome.MOVED] / elapsed_s,
            was_blocked=seconds[Outcome.BLOCKED] > 0,
            passes_first_row=first_id == self._first_id and has_polled,
            lacks_index=bool(adapter.missing_polling_indexes()),
            runs_triggers=isinstance(adapter, Table) and adapter.has_side_effects,
        )
        self._first_id = first_id
        self._moved = moved
        self._round_seconds = totals
        return polling

    def _search_abandoned(self, database: Database, share: int) -> None:
        if self._search_timer.is_due():
            started = time.monotonic()
            previously_abandoned = self._abandoned
            with suppress(RelayError):
                self._abandoned = search_table(find_abandoned, database, self._adoption, share)
            fraction = COUNT_TIME_FRACTION if self._abandoned else SEARCH_TIME_FRACTION
            self._search_timer.restart(period_s(time.monotonic() - started, fraction))
            if self._abandoned and not previously_abandoned:
                name = self._adoption.name
                reason = self._abandoned.text
                log.warning("unfinished rows are not sent", code="rows_abandoned", adoption=name, reason=reason)

    def shown(self) -> dict[str, Any]:
        """Return the fields of the adoption's report. Any thread may call this."""
        fields = dict(self._report)
        abandoned = self._abandoned
        if fields:
            fields["count_age_seconds"] = round(time.monotonic() - self._counted_at, 3)
        if self._native_row_left_at is not None:
            fields["workers_idle_seconds"] = round(time.monotonic() - self._native_row_left_at, 3)
        if self._excluded_rows is not None:
            fields["excluded_rows"] = self._excluded_rows
        if abandoned:
            fields["abandoned"] = abandoned.text
            fields["abandoned_rows"] = abandoned.rows
        return fields


def current_source_tables(
    database: Database, settings: BaseSettings, *, thorough: bool = False, max_age: float = math.inf
) -> list[SourceTable]:
    """Return the source tables that the database knows, and those of this configuration.

    The configured tables are counted now if this role may read them, so the result does not need a running relay.

    Args:
        thorough: also search large tables for rows that are never sent, instead of using the relays' last result.
        max_age: the value that the caller will pass to `SourceTable.fault`. If native workers seem to have stopped for
            longer, their rows are watched for a few seconds.
    """
    tables = {(table.name, table.adoption): table for table in read_source_tables(database)}
    adoptions, _ = configured_adoptions(settings.sources)  # Relays report the invalid ones.
    for adoption in adoptions:
        name = ".".join(adoption.adapter.table)
        reported_table = tables.get((name, adoption.name))
        counted_table = _count_table(
            database, settings.service, adoption, reported_table, thorough=thorough, max_age=max_age
        )
        if counted_table:
            counted_table.is_bridge = adoption.is_bridge
            tables[name, adoption.name] = counted_table
    return sorted(tables.values(), key=lambda table: (table.name, table.adoption or ""))


def _count_table(
    database: Database,
    service: str | None,
    adoption: AdoptionSettings,
    reported_table: SourceTable | None,
    *,
    thorough: bool,
    max_age: float,
) -> SourceTable | None:
    """Return the adoption's table with a count of its backlog; None if relays are not meant to take its rows."""
    schema, name = adoption.adapter.table
    params = {"adoption": adoption.name, "sink": adoption.sink, "schema": schema, "table": name, "service": service}
    ((share, is_paused, has_relays, exists, was_complete),) = database.query(
        statement("admin/source_tables/share"), params
    )
    if share is None and adoption.cutover is not None:
        table = reported_table or SourceTable(
            name=f"{schema}.{name}", adoption=adoption.name, sink=adoption.sink, is_paused=True
        )
        return table.model_copy(update={"notice": not_started_notice(adoption)})
    share = 100 if share is None else share
    table = reported_table or SourceTable.without_relay(
        f"{schema}.{name}", adoption.name, adoption.sink, is_paused or not share
    )
    if adoption.cutover is not None:
        table.share = share
    # At 100%, the user was told to stop the existing workers.
    if was_complete and share < 100:
        with suppress(RelayError):
            table.returned_rows, table.returned_seconds, *_ = count_backlog(database, adoption, 100)
            if table.lacks_workers(max_age) and _workers_take_rows(database, adoption, share):
                table.workers_idle_seconds = 0.0
    if not share:
        return table if table.returned_rows else None
    if adoption.is_bridge and share < 100:
        with suppress(RelayError):
            full_backlog = count_backlog(database, adoption, 100)
            if full_backlog.rows:
                return _with_count(table, full_backlog, partial_share_warning(adoption.name, share))
    if table.backlog is not None and adoption.has_native_workers(share):
        return table  # Only a relay knows which jobs it has skipped.
    try:
        backlog = count_backlog(database, adoption, share)
    except RelayError:
        # This role may lack the privilege to read the table, or a migration may have locked it.
        problems = table_checks.wrong_keys(database, adoption)
        if table.problem and not (exists or has_relays):
            problems = [f"the table does not exist; create it, or correct [adopt.{adoption.name}]"]
        return table.model_copy(update={"problem": "; ".join(problems) or table.problem})
    with suppress(RelayError):
        abandoned = search_table(find_abandoned, database, adoption, share, only_if_small=not thorough)
        table.abandoned_rows, table.abandoned = abandoned or (0, None)
        table.excluded_rows = search_table(count_excluded, database, adoption, share, only_if_small=not thorough)
    # As with the outbox, a missing relay is a problem only while rows are due.
    return _with_count(table, backlog, table.problem if backlog.rows or has_relays else None)


def _workers_take_rows(database: Database, adoption: AdoptionSettings, share: int) -> bool:
    """Return whether the rows outside the share are seen to move within `WATCH_S`."""
    backlog = count_backlog(database, adoption, share)
    deadline = time.monotonic() + WATCH_S
    while backlog.native_rows and time.monotonic() < deadline:
        time.sleep(WATCH_INTERVAL_S)
        backlog = count_backlog(database, adoption, share, earlier=backlog, is_checked=True)
        if backlog.have_native_rows_moved:
            return True
    return False


def _with_count(table: SourceTable, backlog: Backlog, problem: str | None) -> SourceTable:
    # Abandoned rows and rows without timestamps have no age in this count, so keep the age that a relay has observed.
    if backlog.oldest_seconds is not None:
        observed_s = table.oldest_seconds if table.abandoned else None
        table.oldest_seconds = max(backlog.oldest_seconds, observed_s or 0.0)
    table.backlog = backlog.rows + table.abandoned_rows
    table.is_capped = backlog.is_capped or table.abandoned_rows >= MOST_COUNTED
    table.count_age_seconds = 0.0
    table.problem = problem
    return table
