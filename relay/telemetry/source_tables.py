"""Source tables: the tables of the application that feed the relay, by a trigger or by an adoption."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from typing import Final, Self

from pydantic import BaseModel

from relay.basics.statements import statement
from relay.database.connection import Database

MOST_COUNTED: Final = 10_000
"""The number of waiting rows at which the count of a backlog stops."""


class SourceTable(BaseModel):
    """The state of one source table. The names are those of stored stats and of `status --json`."""

    name: str
    """The schema and the table."""
    adoption: str | None = None
    """None if the table feeds the relay by the capture trigger."""
    sink: str | None = None
    """None if the routes choose."""
    backlog: int | None = None
    """The number of due rows that have yet to move, up to `MOST_COUNTED`. None if that is unknown."""
    oldest_seconds: float | None = None
    """The seconds for which the oldest of them has been due, or 0. None if that is unknown."""
    is_paused: bool = False
    """True if an operator keeps its rows from moving: its sink is paused, or its cut-over has a share of 0."""
    problem: str | None = None
    """The reason why its rows do not reach the relay, with the remedy."""
    abandoned: str | None = None
    """A description of the rows that a former poller has left unfinished, with the remedy."""
    notice: str | None = None
    """The next step for a table whose cut-over is configured, but was never started. It is no fault."""

    @classmethod
    def without_relay(cls, name: str, adoption: str, sink: str | None, is_paused: bool) -> Self:
        problem = f"no relay runs with [adopt.{adoption}]; start one{_or_forget(name)}"
        return cls(name=name, adoption=adoption, sink=sink, is_paused=is_paused, problem=None if is_paused else problem)

    @property
    def state(self) -> str:
        return "stopped" if self.problem else "paused" if self.is_paused else "feeding"

    @property
    def title(self) -> str:
        way = "trigger" if self.adoption is None else f'adoption "{self.adoption}"'
        return f"table {self.name} ({way})"

    @property
    def reasons(self) -> str:
        """All known reasons why rows do not reach the relay; empty if there are none."""
        return "; ".join(filter(None, (self.abandoned, self.problem, self.notice)))

    def fault(self, max_age: float) -> str | None:
        """Return a line for an operator if the table has stopped, or a row has been due for over `max_age` seconds."""
        rows = f"; rows that are due: {self.backlog:,}" if self.backlog else ""
        if self.problem:
            return f"{self.title} does not feed the relay{rows}: {self.reasons}"
        if self.abandoned:
            return f"{self.title}: {self.abandoned}"
        if not self.is_paused and (self.oldest_seconds or 0.0) > max_age:
            return (
                f"{self.title} has a row that has been due for {self.oldest_seconds:,.0f} seconds{rows}. Its sink may "
                f"be behind, a transaction may lock it, or it may be skipped: relay adopt inventory {self.adoption}"
            )
        return None


def read_source_tables(database: Database) -> list[SourceTable]:
    """Return each table that feeds the relay or has fed it."""
    return [*read_triggered(database), *read_adopted(database)]


def read_adopted(database: Database) -> list[SourceTable]:
    """Return the tables that a relay adopts or has adopted, as the running relays report them."""
    return [_adopted(*row) for row in database.query(statement("admin/source_tables/adoptions"))]


def read_triggered(database: Database) -> Iterator[SourceTable]:
    """Yield the tables that have or had the capture trigger, as the catalog has them."""
    for name, relid, fires, wrong_columns in database.query(statement("admin/source_tables/triggers")):
        problem: str | None
        if relid is None:
            problem = f"the table is gone{_or_forget(name)}"
        elif fires is None:
            problem = f"it has lost the trigger relay.capture (or relay.accept_debezium); recreate it{_or_forget(name)}"
        elif not fires:
            problem = "its trigger does not fire at each insert; enable it, also on each partition"
        else:
            problem = wrong_columns
        # A trigger writes each row into the outbox at once.
        yield (
            SourceTable(name=name, problem=problem) if problem else SourceTable(name=name, backlog=0, oldest_seconds=0)
        )


def _adopted(name: str, adoption: str, sink: str | None, is_paused: bool, reports_json: str) -> SourceTable:
    if not (reports := json.loads(reports_json)):
        return SourceTable.without_relay(name, adoption, sink, is_paused)
    # One relay that works is enough. Those of earlier releases report no backlog.
    best = min(reports, key=lambda one: (one.get("waits") is not None, "backlog" not in one))
    counts = {field: best.get(field) for field in ("backlog", "oldest_seconds", "abandoned") if best.get("share")}
    is_paused = is_paused or best.get("share") == 0
    problem = best.get("waits")
    return SourceTable(name=name, adoption=adoption, sink=sink, is_paused=is_paused, problem=problem, **counts)


def _or_forget(name: str) -> str:
    return f"; or, if that is intended: relay adopt forget {shlex.quote(name)}"
