"""The backlog of an adoption: the due rows of its table that relays should have moved."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from psycopg.sql import SQL

from relay.adopt.inventory.abandoned import Abandoned, find_abandoned, is_small
from relay.adopt.libraries import table_checks
from relay.adopt.libraries.table import Table
from relay.adopt.polling.reporter import not_started_notice
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings, usable_adoption
from relay.config.settings import BaseSettings
from relay.database.connection import Database
from relay.errors import ActionRequired, ConfigError, RelayError
from relay.runtime.log import log
from relay.runtime.timers import Interval, period_s
from relay.telemetry.source_tables import MOST_COUNTED, SourceTable, read_source_tables

SEARCH_TIME_FRACTION: Final = 0.0005
"""The largest fraction of a relay's time that searches for abandoned rows may take, while they find none."""


class Backlog(NamedTuple):
    rows: int
    """The number of due rows of the share, among the first `MOST_COUNTED` that wait."""
    oldest_seconds: float | None
    """The seconds for which the oldest has been due. It is 0 without a row, and None if the table has no times."""
    first_id: str | None


def count_backlog(database: Database, adoption: AdoptionSettings, share: int, left_out: Sequence[str] = ()) -> Backlog:
    """Count the adoption's backlog, without the ids `left_out`. Raises `ActionRequired` if the table cannot be read."""
    with database.transaction() as conn:
        conn.execute(statement("adopt/inventory/report/begin"))
        table_checks.check(conn, adoption, thorough=False)
        query = SQL(statement("adopt/inventory/report/backlog")).format(sample=adoption.adapter.statement("sample"))
        asked = {"limit": MOST_COUNTED, "copying": False, "share": share, "left_out": list(left_out)}
        (row,) = conn.execute(query, {**adoption.adapter.values(), **adoption.filters, **asked})
    return Backlog(*row)


def search_abandoned(
    database: Database, adoption: AdoptionSettings, share: int, *, only_if_small: bool = False
) -> Abandoned | None:
    """Return the rows that a former poller has left unfinished; None if there are none, or workers may still run.

    Raises:
        RelayError: the table cannot be read, or is too large for `only_if_small`.
    """
    if adoption.native_workers != "none" or share < 100 or not isinstance(adoption.adapter, Table):
        return None
    with database.transaction() as conn:
        conn.execute(statement("adopt/inventory/report/begin"))
        if only_if_small and not is_small(conn, adoption.adapter):
            raise ActionRequired("the table is too large for a quick search")
        return find_abandoned(conn, adoption)


def partial_share_warning(name: str, share: int) -> str:
    """Return the warning for an adoption that has no other reader, but moves only some of its rows."""
    return (
        f'relays take only {share}% of the rows, and with native_workers = "none", nothing else reads the table. '
        f"Stop any old reader, and run: relay cutover set {name} 100. If workers run the rest, remove that setting"
    )


class BacklogWatch:
    """A relay's latest count of one adoption's backlog, which it reports in its registration."""

    def __init__(self, adoption: AdoptionSettings) -> None:
        self.last: Backlog | None = None
        """None if the last count failed."""
        self._adoption = adoption
        self._first_seen_at: dict[str | None, float] = {}
        """By id, the monotonic time of the first count that had a row whose own time is unknown."""
        self._abandoned: Abandoned | None = None
        self._search = Interval(0.0)

    def count(self, database: Database, share: int, skipped: Sequence[str]) -> None:
        """Count again. Raises as `Database.query` does."""
        has_workers = self._adoption.has_native_workers(share)
        # Without another reader, the rows outside the share become late too.
        counted_share = 100 if self._adoption.native_workers == "none" else share
        try:
            found = count_backlog(database, self._adoption, counted_share, skipped if has_workers else ())
        except RelayError:
            self.last = None
            raise
        # No statement reads the rows for which an expression fails, so they have no time either.
        unread = [] if has_workers else self._adoption.adapter.waiting_left_out()
        without_time = [*unread, found.first_id] if found.oldest_seconds is None else unread
        # Abandoned rows count as due, so that they grow old and raise the alert for a late table.
        abandoned = self._count_abandoned(database, share)
        without_time = [*without_time, None] if abandoned else without_time
        now = time.monotonic()
        self._first_seen_at = {one: self._first_seen_at.get(one, now) for one in without_time}
        seen_s = now - min(self._first_seen_at.values(), default=now)
        rows = found.rows + len(unread) + abandoned
        self.last = Backlog(rows, max(found.oldest_seconds or 0.0, seen_s), found.first_id)

    def _count_abandoned(self, database: Database, share: int) -> int:
        if self._abandoned or self._search.is_due():
            started, before = time.monotonic(), self._abandoned
            with suppress(RelayError):
                self._abandoned = search_abandoned(database, self._adoption, share)
            self._search.restart(period_s(time.monotonic() - started, SEARCH_TIME_FRACTION))
            if self._abandoned and not before:
                name, reason = self._adoption.name, self._abandoned.text
                log.warning("unfinished rows are not sent", code="rows_abandoned", adoption=name, reason=reason)
        return self._abandoned.rows if self._abandoned else 0

    def shown(self) -> dict[str, Any]:
        """Return the fields of the adoption's report. Any thread may call this."""
        last, abandoned = self.last, self._abandoned
        counts = {"backlog": last.rows, "oldest_seconds": round(last.oldest_seconds or 0.0, 3)} if last else {}
        return {**counts, "abandoned": abandoned.text} if abandoned else counts


def current_source_tables(database: Database, settings: BaseSettings, *, thorough: bool = False) -> list[SourceTable]:
    """Return the source tables that the database knows, and those of this configuration.

    The latter are counted now, if this role may read them. So the result does not depend on a running relay.

    Args:
        thorough: also search large tables for abandoned rows. Otherwise, the relays' last search counts for those.
    """
    found = {(one.name, one.adoption): one for one in read_source_tables(database)}
    for adoption in _valid_adoptions(settings):
        name = ".".join(adoption.adapter.table)
        if counted := _counted(database, adoption, found.get((name, adoption.name)), thorough=thorough):
            found[name, adoption.name] = counted
    return sorted(found.values(), key=lambda one: (one.name, one.adoption or ""))


def _valid_adoptions(settings: BaseSettings) -> Iterator[AdoptionSettings]:
    for name in settings.sources.at("adopt") or ():
        # Relays report an adoption that is invalid.
        with suppress(ConfigError):
            yield usable_adoption(settings.sources.copy(), name)


def _counted(
    database: Database, adoption: AdoptionSettings, known: SourceTable | None, *, thorough: bool
) -> SourceTable | None:
    """Return the adoption's table with a count of its backlog; None if relays are not meant to take its rows."""
    schema, name = adoption.adapter.table
    asked = {"adoption": adoption.name, "sink": adoption.sink, "schema": schema, "table": name}
    ((share, is_paused, has_relays, exists),) = database.query(statement("admin/source_tables/share"), asked)
    if share is None and adoption.cutover is not None:
        table = known or SourceTable(
            name=f"{schema}.{name}", adoption=adoption.name, sink=adoption.sink, is_paused=True
        )
        return table.model_copy(update={"notice": not_started_notice(adoption.name)})
    share = 100 if share is None else share
    if not share:
        return None
    table = known or SourceTable.without_relay(f"{schema}.{name}", adoption.name, adoption.sink, is_paused)
    if adoption.native_workers == "none" and share < 100:
        with suppress(RelayError):
            if (whole := count_backlog(database, adoption, 100)).rows:
                counts = {"backlog": whole.rows, "oldest_seconds": whole.oldest_seconds}
                return table.model_copy(update={**counts, "problem": partial_share_warning(adoption.name, share)})
    if table.backlog is not None and adoption.has_native_workers(share):
        return table  # Only a relay knows which jobs it has skipped.
    try:
        backlog = count_backlog(database, adoption, share)
    except RelayError:
        # This role need not be one that may read the table, and a migration may have locked it.
        wrong = table_checks.wrong_keys(database, adoption)
        if table.problem and not (exists or has_relays):
            wrong = [f"the table does not exist; create it, or correct [adopt.{adoption.name}]"]
        return table.model_copy(update={"problem": "; ".join(wrong) or table.problem})
    with suppress(RelayError):
        abandoned = search_abandoned(database, adoption, share, only_if_small=not thorough)
        table = table.model_copy(update={"abandoned": abandoned and abandoned.text})
    # A table without times has only the age for which a relay has seen its first row.
    oldest = table.oldest_seconds if backlog.oldest_seconds is None else backlog.oldest_seconds
    # As for the outbox, it is no problem that no relay runs while nothing is due.
    problem = table.problem if backlog.rows or has_relays else None
    return table.model_copy(update={"backlog": backlog.rows, "oldest_seconds": oldest, "problem": problem})
