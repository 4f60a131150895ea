"""A jobs table of your own. The configuration names its columns, its states, and how a job is marked as done."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated, Any, ClassVar, Final, Literal, LiteralString

from psycopg.sql import SQL, Composable, Composed
from psycopg.sql import Literal as Value
from pydantic import Field

from relay.adopt.libraries.sql_parts import with_parts
from relay.adopt.library import Library, LibraryOptions, Place, TimeColumn, identifier, is_due
from relay.statements import statement
from sinks.base import BadOption

Column = Annotated[str, Field(min_length=1, max_length=63)]
Scalar = bool | int | str

ZONED: Final = "timestamp with time zone"
LOCAL: Final = "timestamp without time zone"
IDS: Final = ("bigint", "integer", "smallint", "uuid", "text", "character varying")
BODIES: Final = ("json", "jsonb", "text", "character varying", "bytea")
NUMBERS: Final = ("bigint", "integer", "smallint")
_LENGTH: Final = re.compile(r"\([\d,]+\)")
"""Matches the modifier in types such as `character varying(80)` and `timestamp(3) without time zone`."""
NOW: Final = "now()"
NULL: Final = "null()"


class TableOptions(LibraryOptions):
    """Keys of `[adopt.NAME]` for a table of your own. Most of them name one of its columns."""

    id: Column = "id"
    """The column with a job's id."""
    kind: Column | None = None
    """The column with a job's kind. Set either this key or `kind_is`."""
    kind_is: Annotated[str, Field(min_length=1, max_length=255)] | None = None
    """The kind of every job, for a table without a `kind` column."""
    body: Column = "payload"
    """The column with a job's content, as JSON or bytes."""
    queue: Column | None = None
    """The column with a job's queue."""
    key: Column | None = None
    """The column with a job's key."""
    priority: Column | None = None
    """The column with a job's priority."""
    run_at: Column | None = None
    """The column with the time at which a job is due."""
    created_at: Column | None = None
    """The column with the time at which a job was written."""
    attempts: Column | None = None
    """The column with the number of a job's attempts so far."""
    max_attempts: Column | None = None
    """The column with the most attempts that a job may have."""
    state: Column | None = None
    """The column with a job's state."""
    waiting: tuple[Scalar, ...] = ()
    """The values of the `state` column that mark a job as waiting, so that it may move."""
    running: tuple[Scalar, ...] = ()
    """The values of the `state` column that mark a job as running."""
    failed: tuple[Scalar, ...] = ()
    """The values of the `state` column that mark a job as given up."""
    empty: tuple[Column, ...] = ()
    """Columns that must all be null for a job to move, such as `finished_at` and `locked_by`."""
    locked_until: Column | None = None
    """The column with the time until which a worker holds a job. The job moves only if it is null or in the past."""
    time_zone: Annotated[str, Field(min_length=1)] | None = None
    """The time zone of the columns of type `timestamp without time zone`."""
    order: tuple[Column, ...] = ()
    """The columns that give the order in which jobs move, with "-" before a descending one. Default: `run_at`, `id`."""
    done: Literal["delete"] | dict[Column, Scalar] = "delete"
    """What happens to the row of a moved job.

    It is deleted, or it gets the values of a table such as `{ state = "done", finished_at = "now()" }`. The value
    `"now()"` means the current time, and `"null()"` means null.
    """


class Table(Library):
    """The adapter for a table of your own. Call `check` before `statement`, which needs the column types."""

    name = "table"
    title = "a jobs table of your own"
    tables: ClassVar = {"jobs": ""}
    changes = (
        "Whatever your workers do beside running a job, such as retries and limits, is the new consumer's.",
        "A row that stands for a schedule moves like any job, and is then finished: leave it out with kinds or queues.",
    )
    Options = TableOptions
    options: TableOptions

    def __init__(self, place: Place, options: TableOptions) -> None:
        super().__init__(place, options)
        self._types: Mapping[str, str] = {}
        self._rounds_time = False
        if place.table is None:
            raise BadOption("table", "the name of the table")
        if (options.kind is None) == (options.kind_is is None):
            raise BadOption("kind", "either kind (a column) or kind_is (a constant), but not both")
        if (options.state is None) != (not options.waiting):
            raise BadOption("waiting", "both state (a column) and waiting (its values), or neither")
        if options.state is None and (options.running or options.failed):
            raise BadOption("state", "the column that has these states")
        if not isinstance(options.done, str) and not {options.state, *options.empty} & options.done.keys():
            raise BadOption("done", "a new value for state or for a column of empty, or the job would still wait")

    def statement(self, name: str, **instead: Composable) -> Composed:
        return super().statement("take_keys" if name == "take" and self.options.key else name, **instead)

    def finishing(self) -> Sequence[str]:
        return ("delete" if self.options.done == "delete" else "update",)

    def check(self, found: Mapping[tuple[str, str], Mapping[str, str]]) -> list[str]:
        types = found.get(self.table)
        if types is None:
            return super().check(found)
        self._rounds_time = bool(re.search(r"\([0-5]\)", types.get(self.options.run_at or "", "")))
        types = {column: _LENGTH.sub("", got) for column, got in types.items()}
        self._types = types
        given, table = self.options, ".".join(self.table)
        done = {} if isinstance(given.done, str) else given.done
        times = [given.run_at, given.locked_until, given.created_at, *(name for name in done if done[name] == NOW)]
        wanted: dict[str, tuple[str, ...]] = {}
        checks: list[tuple[list[str | None], tuple[str, ...]]] = [
            ([*self._order(), given.kind, given.queue, given.key, given.state, *given.empty, *done], ()),
            ([given.priority, given.attempts, given.max_attempts], NUMBERS),
            (times, (ZONED, LOCAL)),
            ([given.body], BODIES),
            ([given.id], IDS),
        ]
        for names, known in checks:
            wanted |= dict.fromkeys(filter(None, names), known)
        problems = [f"expected a column {name} in {table}, got none" for name in wanted if name not in types]
        for name, known in wanted.items():
            got = types.get(name)
            if got is not None and known and got not in known:
                problems.append(f"expected {table}.{name} of type {' or '.join(known)}, got {got}")
            if got is not None and name in times and got == LOCAL and given.time_zone is None:
                problems.append(f"expected the key time_zone, as {table}.{name} has none, got nothing")
        return problems

    def values(self) -> Mapping[str, Any]:
        return {"time_zone": self.options.time_zone}

    def identity(self) -> Mapping[str, LiteralString]:
        return {self.options.id: _known(self._types.get(self.options.id, "bigint"), IDS)}

    def time_column(self) -> TimeColumn | None:
        column = self.options.run_at
        if column is None or self._rounds_time:
            return None
        return TimeColumn(column, self.options.time_zone if self._is_local(column) else None)

    def names(self) -> Mapping[str, Composable]:
        given = self.options
        run_at = self._time(given.run_at)
        return {
            **with_parts(self, super().names()),
            "kind": self._text_of(given.kind) if given.kind else _value(given.kind_is),
            "body": _part("plain" if self._types.get(given.body) == "bytea" else "text", given.body),
            "queue": self._text_of(given.queue),
            "key": self._text_of(given.key),
            "run_at": run_at,
            "created_at": self._time(given.created_at or given.run_at),
            "since": self._time(given.run_at or given.created_at),
            "attempts": _part("integer", given.attempts) if given.attempts else SQL("0"),
            "max_attempts": _part("integer", given.max_attempts) if given.max_attempts else SQL("null::integer"),
            "priority": _part("integer", given.priority) if given.priority else SQL("null::integer"),
            "waiting": self._waiting(),
            "due": self._moment("past", given.run_at) if given.run_at else SQL("true"),
            "is_due": is_due("t", self.time_column()),
            "running": self._running(),
            "failed": _among(given.state, given.failed),
            "order": SQL(", ").join(
                _part("falling" if falling else "rising", name) for name, falling in self._order().items()
            ),
            "changes": SQL(", ").join(self._changes()),
        }

    def priority_direction(self) -> Literal["smaller", "larger"] | None:
        """Return the direction that `order` gives the priority column; None if it does not name that column."""
        descending = self._order().get(self.options.priority or "")
        return None if descending is None else "larger" if descending else "smaller"

    def _order(self) -> dict[str, bool]:
        """Return the sort columns, each with True if it is descending."""
        given = self.options
        names = given.order or tuple(filter(None, (given.run_at, given.id)))
        return {name.removeprefix("-"): name.startswith("-") for name in names}

    def _text_of(self, column: str | None) -> Composable:
        return SQL("null::text") if column is None else _part("text", column)

    def _time(self, column: str | None) -> Composable:
        if column is None:
            return SQL("null::timestamptz")
        return _part("time_local" if self._is_local(column) else "plain", column)

    def _is_local(self, column: str) -> bool:
        return self._types.get(column) == LOCAL

    def _moment(self, part: LiteralString, column: str) -> Composable:
        return _part(f"{part}_local" if self._is_local(column) else part, column)

    def _waiting(self) -> Composable:
        given = self.options
        parts = [_among(given.state, given.waiting)] if given.state else []
        parts += [_part("empty", column) for column in given.empty]
        parts += [self._moment("past", given.locked_until)] if given.locked_until else []
        return SQL(" and ").join(parts or [SQL("true")])

    def _running(self) -> Composable:
        given = self.options
        if given.state and given.running:
            return _among(given.state, given.running)
        return self._moment("future", given.locked_until) if given.locked_until else SQL("false")

    def _changes(self) -> Iterable[Composable]:
        done = {} if isinstance(self.options.done, str) else self.options.done
        for column, value in done.items():
            if value == NOW:
                yield self._moment("set_now", column)
            else:
                yield _part("set", column, value=_value(None if value == NULL else value))


def _part(name: LiteralString, column: str, **others: Composable) -> Composed:
    text = statement(f"adopt/libraries/table/part_{name}").rstrip()
    return SQL(text).format(column=identifier(column), **others)


def _among(column: str | None, values: Sequence[Scalar]) -> Composable:
    if column is None or not values:
        return SQL("false")
    return _part("among", column, values=SQL(", ").join(map(_value, values)))


def _value(value: Scalar | None) -> Value:
    return Value(value.replace("%", "%%") if isinstance(value, str) else value)


def _known(name: str, known: Sequence[LiteralString]) -> LiteralString:
    """Return the entry of `known` that equals the type `name`, else "bigint", so that no catalog text enters SQL."""
    return next((one for one in known if one == name), "bigint")
