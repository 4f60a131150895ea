"""Source tables: the tables of the application that feed the relay, by a trigger or by an adoption."""

import json
import shlex
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Self

from pydantic import BaseModel

from relay.basics.statements import statement
from relay.config.adoptions import describes_bridge
from relay.database.connection import Database
from relay.runtime.terminal import counted

MOST_COUNTED: Final = 100_000
"""The number of waiting rows at which the count of a backlog stops."""
LARGE_BACKLOG: Final = 10_000
"""The number of due rows from which a table is behind."""
STALE_COUNT_S: Final = 30.0
"""The age in seconds from which a count is shown as out of date."""
BUSY_FRACTION: Final = 0.7
"""Relays that move rows for this fraction of the time are not waiting for the sink."""
_COUNT_FIELDS: Final = (
    *("backlog", "oldest_seconds", "is_capped", "count_age_seconds"),
    *("abandoned", "abandoned_rows", "excluded_rows"),
)


class Polling(BaseModel):
    """The relays' polling activity between their last two counts of a table that has due rows."""

    rows_per_second: float = 0.0
    busy_fraction: float = 0.0
    """The fraction of the time that was spent moving rows."""
    was_blocked: bool = False
    passes_first_row: bool = False
    """True if polls have left the first due row in the table."""
    lacks_index: bool = False
    runs_triggers: bool = False

    @classmethod
    def total(cls, relays: Sequence[Polling]) -> Self:
        sums = {name: sum(getattr(relay, name) for relay in relays) for name in cls.model_fields}
        flags = {name: sums[name] > 0 for name, field in cls.model_fields.items() if field.annotation is bool}
        return cls.model_validate(sums | flags)

    @property
    def cause(self) -> str | None:
        """What the due rows wait for: `sink`, `row` or `moves`. None if the measurements do not show it."""
        if self.passes_first_row:
            return "row"
        if self.was_blocked and self.busy_fraction < BUSY_FRACTION:
            return "sink"
        return "moves" if self.rows_per_second else None

    @property
    def text(self) -> str:
        if self.cause == "sink":
            return "Rows stay in the table until their sink can take more"
        if self.cause == "row":
            return "Polls pass over the first row: it is locked or skipped, or waits for other jobs"
        if self.cause is None:
            return "No batch has finished recently"
        busy_text = f"{min(self.busy_fraction, 1):.0%} of the time"
        text = f"Relays move {self.rows_per_second:,.1f} rows per second, which takes {busy_text}"
        if self.runs_triggers:
            text += ", including the table's triggers"
        if self.lacks_index:
            text += ". The table lacks an index, which relay doctor prints"
        return text


class SourceTable(BaseModel):
    """The state of one source table. The names are those of stored stats and of `status --json`."""

    name: str
    """The schema and the table."""
    adoption: str | None = None
    """None if the table feeds the relay by the capture trigger."""
    is_bridge: bool | None = None
    """True if the relay is the table's only reader. None unless a running relay or the configuration tells."""
    sink: str | None = None
    """None if the routes choose."""
    share: int | None = None
    """The rollout percentage of its cut-over; None without one."""
    backlog: int | None = None
    """The number of due rows that have yet to move, up to `MOST_COUNTED`. None if that is unknown."""
    oldest_seconds: float | None = None
    """The seconds for which the oldest row has been due; 0 without due rows, and None if unknown."""
    is_capped: bool = False
    """True if the count stopped at its limit, so that both numbers are minimums."""
    count_age_seconds: float | None = None
    """The seconds since the count. None if that is unknown."""
    polling: Polling | None = None
    is_paused: bool = False
    """True if an operator keeps its rows from moving: its sink is paused, or its cut-over has a share of 0."""
    problem: str | None = None
    """The reason why its rows do not reach the relay, with the remedy."""
    abandoned: str | None = None
    """A description of the rows that a former poller has left unfinished, with the remedy."""
    abandoned_rows: int = 0
    """The number of abandoned rows, which `backlog` includes."""
    excluded_rows: dict[str, int] | None = None
    """The number of a bridge's rows that are neither done nor waiting, by reason. None if they were not counted."""
    returned_rows: int = 0
    """The number of due rows, if a cut-over has gone back from 100%, so that the existing workers must run again."""
    returned_seconds: float | None = None
    """The seconds for which the oldest of those rows has been due."""
    workers_idle_seconds: float | None = None
    """The seconds since existing workers were last seen to take a row. None if they have not been."""
    notice: str | None = None
    """The next step for a table whose cut-over is configured, but was never started. This is not an error."""

    @classmethod
    def without_relay(cls, name: str, adoption: str, sink: str | None, is_paused: bool) -> Self:
        problem = f"no relay runs with [adopt.{adoption}]; start one{_forget_hint(name)}"
        return cls(name=name, adoption=adoption, sink=sink, is_paused=is_paused, problem=None if is_paused else problem)

    @property
    def state(self) -> str:
        if self.problem:
            return "stopped"
        return "paused" if self.is_paused else "feeding"

    @property
    def fed_by(self) -> str:
        if self.adoption is None:
            return "trigger"
        if self.is_bridge is None:
            return f"[adopt.{self.adoption}]"
        return f'{"bridge" if self.is_bridge else "adoption"} "{self.adoption}"'

    @property
    def title(self) -> str:
        return f"table {self.name} ({self.fed_by})"

    def is_explained_by(self, problems: Iterable[str]) -> bool:
        """Return whether the text of another check's problem has the cause of this table's."""
        return any(self.problem in text for text in problems) if self.problem else False

    @property
    def reasons(self) -> str:
        """All known reasons why rows do not reach the relay; empty if there are none."""
        return "; ".join(filter(None, (self.abandoned, self.problem, self.notice)))

    @property
    def is_stale(self) -> bool:
        return (self.count_age_seconds or 0.0) > STALE_COUNT_S

    @property
    def backlog_text(self) -> str:
        """The number of due rows, marked if it is capped or stale."""
        if self.backlog is None:
            return "unknown"
        text = counted(self.backlog, "row")
        if self.is_capped:
            text = f"at least {text}"
        if self.is_stale:
            text += f" (counted {self.count_age_seconds:,.0f} seconds ago)"
        return text

    @property
    def excluded_text(self) -> str:
        """A description of `excluded_rows`; empty if there are none."""
        counts = self.excluded_rows
        if not counts:
            return ""
        reasons = "; ".join(f"{reason}: {count:,}" for reason, count in counts.items())
        return f"{counted(sum(counts.values()), 'row')} neither done nor waiting ({reasons})"

    def lacks_workers(self, max_age: float) -> bool:
        """Return whether the returned rows are late, and have not moved in the last `max_age` seconds either."""
        are_late = (self.returned_seconds or 0.0) > max_age
        are_moving = self.workers_idle_seconds is not None and self.workers_idle_seconds <= max_age
        return are_late and not are_moving

    def fault(self, max_age: float) -> str | None:
        """Return a line for an operator if the table has stopped, or a row has been due for over `max_age` seconds."""
        rows = f"; due: {self.backlog_text}" if self.backlog else ""
        if self.problem:
            return f"{self.title} does not feed the relay{rows}: {self.reasons}"
        if self.lacks_workers(max_age):
            late_rows = f"{counted(self.returned_rows, 'row')} due, the oldest for {self.returned_seconds:,.0f} seconds"
            remedy = "The cut-over is no longer at 100%, so start your existing workers"
            return f"{self.title} has {late_rows}, and none was seen to move. {remedy}"
        if self.abandoned:
            return f"{self.title}: {self.abandoned}"
        if not self.is_paused and (self.oldest_seconds or 0.0) > max_age:
            problem = f"{self.title} has a row that has been due for {self.oldest_seconds:,.0f} seconds{rows}"
            return f"{problem}. {self.polling.text}" if self.polling else problem
        return None


class TotalBacklog(BaseModel):
    """The backlog of a sink that adopted tables feed: their due rows, and its due and claimed messages."""

    rows: int
    messages: int
    is_minimum: bool
    """True if a count is capped or missing, or if routes may send further rows to the sink."""
    is_stale: bool
    oldest_row_seconds: float
    polling: Polling | None
    """The polling activity of the table with the most due rows."""

    @classmethod
    def of(cls, sink: str, messages: int, tables: Sequence[SourceTable], *, is_only_sink: bool) -> Self | None:
        """Return the sink's total backlog, or None if no adopted table can feed the sink."""
        feeding_tables = [table for table in tables if table.adoption and (is_only_sink or table.sink in (sink, None))]
        # A cut-over with a share of 0 has no count, and no rows for the sink.
        feeding_tables = [table for table in feeding_tables if table.backlog is not None or not table.is_paused]
        if not feeding_tables:
            return None
        backlogged_tables = [table for table in feeding_tables if table.backlog != 0]
        # The rows of an adoption that uses routes have no sink yet, unless there is only one.
        sink_tables = [table for table in backlogged_tables if table.backlog and (table.sink or is_only_sink)]
        is_minimum = sink_tables != backlogged_tables or any(table.is_capped for table in sink_tables)
        oldest_row_seconds = max((table.oldest_seconds or 0.0 for table in sink_tables), default=0.0)
        largest_table = max(sink_tables, key=lambda table: table.backlog or 0, default=None)
        return cls(
            rows=sum(table.backlog or 0 for table in sink_tables),
            messages=messages,
            is_minimum=is_minimum,
            is_stale=any(table.is_stale for table in feeding_tables),
            oldest_row_seconds=oldest_row_seconds,
            polling=largest_table.polling if largest_table else None,
        )

    @property
    def size_text(self) -> str:
        text = f"{self.rows + self.messages:,}"
        if self.is_minimum:
            text = f"at least {text}"
        if self.is_stale:
            text += " (out of date)"
        return text

    @property
    def text(self) -> str:
        return f"a backlog of {self.size_text}: {counted(self.rows, 'row')} and {counted(self.messages, 'message')}"


def read_source_tables(database: Database) -> list[SourceTable]:
    """Return each table that feeds the relay or has fed it."""
    return [*read_triggered(database), *read_adopted(database)]


def read_adopted(database: Database) -> list[SourceTable]:
    """Return the tables that a relay adopts or has adopted, as the running relays report them."""
    return [
        _table_from_reports(*row).model_copy(update={"share": share})
        for *row, share in database.query(statement("admin/source_tables/adoptions"))
    ]


def read_triggered(database: Database) -> Iterator[SourceTable]:
    """Yield the tables that have or had the capture trigger, as the catalog has them."""
    for name, relid, fires, wrong_columns in database.query(statement("admin/source_tables/triggers")):
        problem: str | None
        if relid is None:
            problem = f"the table is gone{_forget_hint(name)}"
        elif fires is None:
            problem = (
                f"it has lost the trigger relay.capture (or relay.accept_debezium); recreate it{_forget_hint(name)}"
            )
        elif not fires:
            problem = "its trigger does not fire at each insert; enable it, also on each partition"
        else:
            problem = wrong_columns
        if problem:
            yield SourceTable(name=name, problem=problem)
        else:
            # A trigger writes each row into the outbox at once.
            yield SourceTable(name=name, backlog=0, oldest_seconds=0)


def _table_from_reports(name: str, adoption: str, sink: str | None, is_paused: bool, reports_json: str) -> SourceTable:
    if not (reports := json.loads(reports_json)):
        return SourceTable.without_relay(name, adoption, sink, is_paused)
    for report in reports:
        report["count_age_seconds"] = round(report.get("count_age_seconds", 0) + report["report_age_seconds"], 3)
    # One working relay is enough, so use the healthiest report. A relay reports no `backlog` until it has counted.
    best_report = min(
        reports, key=lambda report: (bool(report.get("waits")), "backlog" not in report, report["count_age_seconds"])
    )
    counts = {}
    if best_report.get("share"):
        counts = {field: best_report[field] for field in _COUNT_FIELDS if field in best_report}
    if "backlog" not in counts:
        counts["count_age_seconds"] = None
    elif relays := [Polling(**report["polling"]) for report in reports if report.get("polling")]:
        counts["polling"] = Polling.total(relays)
    idle_seconds = [report["workers_idle_seconds"] for report in reports if "workers_idle_seconds" in report]
    counts["workers_idle_seconds"] = min(idle_seconds, default=None)
    is_paused = is_paused or best_report.get("share") == 0
    problem = best_report.get("waits")
    is_bridge = any(map(describes_bridge, reports))
    return SourceTable(
        name=name, adoption=adoption, is_bridge=is_bridge, sink=sink, is_paused=is_paused, problem=problem, **counts
    )


def _forget_hint(name: str) -> str:
    return f"; or, if that is intended: relay adopt forget {shlex.quote(name)}"
