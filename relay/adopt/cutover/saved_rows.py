"""Fits the rows that were saved for a rollback to their table, which the application may have migrated since.

A saved row has its values by the names of that time. PostgreSQL keeps a column's number through a rename, so within one
table the numbers tell a rename from a drop. Where nothing tells, the row is refused: a guess could lose a value.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import psycopg
from psycopg.sql import SQL, Composable, Composed

from relay.adopt.libraries.custom_table.fragments import AND, COMMA, TRUE, literal, literal_array
from relay.adopt.libraries.custom_table.options import NOW, Expression
from relay.adopt.libraries.sql_text import names_in
from relay.adopt.libraries.table import Table
from relay.adopt.library import Library, identifier
from relay.adopt.polling.rows import LAYOUT_KEY, Column
from relay.basics.statements import statement


class Origin(NamedTuple):
    """A place from which jobs return."""

    topic: str
    """The SQL file that has its statements `shapes` and `gone`."""
    table: str
    column: str
    """The column of `table`, in the schema `relay`, that holds the saved row."""


class UnclearColumns(psycopg.DataError):
    """Nothing tells which of the table's columns a saved value belongs to. The text names only columns."""


class Slot(NamedTuple):
    """A column that the table has, or once had."""

    number: int
    name: str | None
    """None if it was dropped."""
    is_generated: bool
    first_value: str | None
    """The value that the existing rows got when it was added; None if that is null or unknown."""


@dataclass(frozen=True)
class Shape:
    """The saved rows at `places`, which all have the same columns, and how these map to the table."""

    origin: Origin
    places: list[str]
    names: Sequence[str]
    """The saved columns, by their present names."""
    renamed: Mapping[str, str] = field(default_factory=dict)
    """The present name of each renamed column, by its saved one."""
    added: Mapping[str, str | None] = field(default_factory=dict)
    """The `Slot.first_value` of each column that the rows lack."""
    unclear: str | None = None
    """The reason why the rows cannot be fitted; None if they can."""

    @property
    def is_current(self) -> bool:
        """True if the rows have a value under the name of each column."""
        return not (self.renamed or self.added or self.unclear)

    def columns(self, columns: Sequence[Column]) -> list[Column]:
        """Return those of the table's `columns` that the rows have a value for. Any other gets its default."""
        # A row that has stayed in the table has a value of its own in an added column.
        added = [one._replace(can_change=False) for one in columns if self.added.get(one.name) is not None]
        return [*(one for one in columns if one.name in self.names), *added]

    def native(self, versions: Mapping[str, str] | None = None) -> Composable:
        """Return SQL for the saved row of `s`, fitted to the table. `versions` is the result of `kept_versions`."""
        row = identifier("s", self.origin.column)
        added = {name: value for name, value in self.added.items() if value is not None}
        if not (self.renamed or added or versions):
            return row
        return _sql(
            "fitted",
            row=row,
            added=literal(json.dumps(added, ensure_ascii=False)),
            names=literal_array(list(self.renamed.values())),
            values=COMMA.join(_sql("value", row=row, name=literal(old)) for old in self.renamed),
            versions=literal(json.dumps(versions or {})),
        )


def read_shapes(conn: psycopg.Connection[Any], library: Library, places: Sequence[str], origin: Origin) -> list[Shape]:
    """Group the saved rows at `places` by their columns, the oldest first."""
    schema, table = library.table
    found = conn.execute(statement("adopt/cutover/saved_rows/columns"), {"schema": schema, "table": table}).fetchall()
    table_id, slots = found[0][0] if found else None, [Slot(*row[1:]) for row in found]
    shapes = []
    for keys, layout, part in conn.execute(statement(f"{origin.topic}/shapes"), {"places": list(places)}).fetchall():
        saved = [key for key in keys if key not in ("", LAYOUT_KEY)]
        try:
            renamed = find_renames(saved, layout, table_id, slots)
        except UnclearColumns as error:
            shapes.append(Shape(origin, part, saved, unclear=str(error)))
            continue
        names = [renamed.get(name, name) for name in saved]
        added = {one.name: one.first_value for one in slots if one.name not in (None, *names) and not one.is_generated}
        shapes.append(Shape(origin, part, names, renamed, {name: value for name, value in added.items() if name}))
    return shapes


def find_renames(
    saved: Sequence[str], layout: str | None, table_id: str | None, slots: Sequence[Slot]
) -> dict[str, str]:
    """Return the present name of each renamed column, by its saved name. Raises `UnclearColumns`.

    Args:
        saved: the saved names, in the order of the table at that time.
        layout: that table's oid, then a colon and the columns' numbers if they were saved. None: nothing was saved.
        table_id: the oid of the table that has `slots`.
    """
    saved_id, _, numbers = (layout or "").partition(":")
    if saved_id != table_id:
        return _by_name(saved, slots, is_other_table=bool(saved_id))
    if numbers:
        now = {str(one.number): one.name for one in slots}
        pairs = zip(saved, map(now.get, numbers.split(",")), strict=False)
        renamed = {old: new for old, new in pairs if new not in (None, old) and new}
        # Whether a value belongs to the name or to the column depends on what the migration has copied.
        if passed := {*renamed} & {*now.values()} | {*renamed.values()} & {*saved}:
            raise UnclearColumns(f"the name {', '.join(sorted(passed))} has passed to another column")
        return renamed
    readings = _readings(saved, slots)
    return dict(readings.pop()) if len(readings) == 1 else _by_name(saved, slots, is_other_table=False)


def _readings(saved: Sequence[str], slots: Sequence[Slot]) -> set[tuple[tuple[str, str], ...]]:
    """Return up to two sets of renames that could have led from the columns `saved` to `slots`, in the same table.

    New columns come last. So the saved ones fill the first slots, except for those that were dropped before the save.
    """
    present = {one.name for one in slots}
    found: dict[int, set[tuple[tuple[str, str], ...]]] = {0: {()}}
    for slot in slots:
        before, found = found, {}
        for used, readings in before.items():
            steps: list[tuple[int, tuple[tuple[str, str], ...]]] = []
            if used == len(saved) or slot.name is None:
                steps.append((used, ()))
            if used < len(saved):
                if slot.name in (None, saved[used]):
                    steps.append((used + 1, ()))
                elif slot.name and slot.name not in saved and saved[used] not in present:
                    steps.append((used + 1, ((saved[used], slot.name),)))
            for after, rename in steps:
                found[after] = set(sorted({*found.get(after, ()), *(one + rename for one in readings)})[:2])
    return found.get(len(saved), set())


def _by_name(saved: Sequence[str], slots: Sequence[Slot], *, is_other_table: bool) -> dict[str, str]:
    """Return no renames if the names alone show that there were none. Raises `UnclearColumns` otherwise."""
    present = [one.name for one in slots if one.name and (one.name in saved or not one.is_generated)]
    gone, new = [name for name in saved if name not in present], [name for name in present if name not in saved]
    if gone and new:
        raise UnclearColumns(f"{', '.join(gone)} was dropped, or renamed to {' or '.join(new)}")
    # A table that was built anew may have any order.
    kept = [name for name in saved if name in present]
    if not is_other_table and (moved := [old for old, now in zip(kept, present, strict=False) if old != now]):
        raise UnclearColumns(f"the name {moved[0]} may have passed to another column")
    return {}


def kept_versions(
    conn: psycopg.Connection[Any], library: Library, shape: Shape, columns: Sequence[Column]
) -> dict[str, str]:
    """Return, by place, the `xmin` of each job's finished row, if only a migration has changed it since the move."""
    finishing = set[str]().union(*(names_in(library.statement(name).as_string(conn)) for name in library.finishing()))
    if "update" not in finishing:
        return {}
    compared = [one for one in columns if one.name in shape.names and one.is_written and one.name not in finishing]
    query = _sql(
        "versions",
        jobs=library.names()["jobs"],
        saved=identifier("relay", shape.origin.table),
        native=shape.native(),
        same=AND.join(_sql("same_id", column=identifier(name)) for name in library.identity()),
        now=COMMA.join(identifier("kept", one.name) for one in compared),
        before=COMMA.join(one.value() for one in compared),
        is_done=_is_done(library),
        inventory=library.statement("inventory", jobs=_sql("kept")),
    )
    # The keys may name a column that is gone. The table then refuses these jobs, as it does any other changed row.
    with suppress(psycopg.ProgrammingError), conn.transaction():
        asked = {**library.values(), "queues": None, "kinds": None, "places": shape.places}
        return dict(conn.execute(query, asked).fetchall())
    return {}


def _is_done(library: Library) -> Composable:
    """Return the condition that the row `t` has the constants that `done` sets, so that nobody has cancelled it."""
    if not isinstance(library, Table):
        return TRUE
    constant = [
        name for name, value in library.options.changes.items() if not isinstance(value, Expression) and value != NOW
    ]
    tests = [_sql("has_value", column=identifier(name), value=library.sql.new_value(name)) for name in constant]
    return AND.join(tests) if tests else TRUE


def _sql(name: str, /, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/cutover/saved_rows/{name}").rstrip()).format(**parts)
