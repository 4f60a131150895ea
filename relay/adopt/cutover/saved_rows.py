"""Fits the rows that were saved for a rollback to their table, which the application may have migrated since.

A saved row stores its values under the column names at the time of the move. PostgreSQL keeps a column's number through
a rename, so within one table the numbers distinguish a rename from a drop. If the mapping is ambiguous, the row is
refused, because a guess could lose a value.
"""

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
    """A table of the relay that holds saved rows, from which jobs can be restored."""

    topic: str
    """The SQL file that has its statements `shapes` and `gone`."""
    table: str
    column: str
    """The column of `table`, in the schema `relay`, that holds the saved row."""


class UnclearColumns(psycopg.DataError):
    """A saved value cannot be matched to one column of the table. The message names columns, but never values."""


class Slot(NamedTuple):
    """A column that the table has, or once had."""

    number: int
    name: str | None
    """The column's name, or None if the column was dropped."""
    is_generated: bool
    first_value: str | None
    """The value that existing rows got when the column was added; None if that is null or unknown."""


@dataclass(frozen=True)
class Shape:
    """A group of saved rows with the same columns, and the mapping of those columns to the current table."""

    origin: Origin
    ctids: list[str]
    names: Sequence[str]
    """The saved columns, by their present names."""
    renamed: Mapping[str, str] = field(default_factory=dict)
    """The current name of each renamed column, keyed by its saved name."""
    added: Mapping[str, str | None] = field(default_factory=dict)
    """The `Slot.first_value` of each column that the rows lack."""
    unclear: str | None = None
    """The reason why the rows cannot be fitted; None if they can."""

    @property
    def is_current(self) -> bool:
        """True if the rows have a value under the name of each column."""
        return not (self.renamed or self.added or self.unclear)

    def columns(self, columns: Sequence[Column]) -> list[Column]:
        """Return the `columns` for which the rows have a value. The other columns get their defaults."""
        # A row that stayed in the table already has a value in each added column, which an update must not overwrite.
        added = [column._replace(can_change=False) for column in columns if self.added.get(column.name) is not None]
        return [*(column for column in columns if column.name in self.names), *added]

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


def read_shapes(conn: psycopg.Connection[Any], library: Library, ctids: Sequence[str], origin: Origin) -> list[Shape]:
    """Group the saved rows at `ctids` by their columns, the oldest first."""
    schema, table = library.table
    rows = conn.execute(statement("adopt/cutover/saved_rows/columns"), {"schema": schema, "table": table}).fetchall()
    table_id = rows[0][0] if rows else None
    slots = [Slot(*row[1:]) for row in rows]
    first_values = {slot.name: slot.first_value for slot in slots if slot.name and not slot.is_generated}
    shapes = []
    groups = conn.execute(statement(f"{origin.topic}/shapes"), {"places": list(ctids)}).fetchall()
    for keys, layout, shape_ctids in groups:
        saved = [key for key in keys if key not in ("", LAYOUT_KEY)]
        try:
            renamed = find_renames(saved, layout, table_id, slots)
        except UnclearColumns as error:
            shapes.append(Shape(origin, shape_ctids, saved, unclear=str(error)))
            continue
        names = [renamed.get(name, name) for name in saved]
        added = {name: value for name, value in first_values.items() if name not in names}
        shapes.append(Shape(origin, shape_ctids, names, renamed, added))
    return shapes


def find_renames(
    saved: Sequence[str], layout: str | None, table_id: str | None, slots: Sequence[Slot]
) -> dict[str, str]:
    """Return the present name of each renamed column, by its saved name. Raises `UnclearColumns`.

    Args:
        saved: the saved names, in the order of the table at that time.
        layout: that table's oid, optionally followed by a colon and the column numbers; None if no layout was saved.
        table_id: the oid of the table that has `slots`.
    """
    saved_id, _, numbers = (layout or "").partition(":")
    if saved_id != table_id:
        return _match_by_name(saved, slots, is_other_table=bool(saved_id))
    if numbers:
        names_by_number = {str(slot.number): slot.name for slot in slots}
        pairs = zip(saved, map(names_by_number.get, numbers.split(",")), strict=False)
        renamed = {old: new for old, new in pairs if new and new != old}
        # If another column has taken over a saved name, the value could belong to either column. That depends on the
        # data that the migration has copied.
        old_names_in_use = set(renamed) & set(names_by_number.values())
        new_names_saved = set(renamed.values()) & set(saved)
        if reused_names := old_names_in_use | new_names_saved:
            raise UnclearColumns(f"the name {', '.join(sorted(reused_names))} has passed to another column")
        return renamed
    candidates = _possible_renames(saved, slots)
    return dict(candidates.pop()) if len(candidates) == 1 else _match_by_name(saved, slots, is_other_table=False)


def _possible_renames(saved: Sequence[str], slots: Sequence[Slot]) -> set[tuple[tuple[str, str], ...]]:
    """Return up to two sets of renames that could have led from the columns `saved` to `slots`, in the same table.

    PostgreSQL appends new columns. So the saved columns match the first slots, apart from slots that were dropped
    before the row was saved. Two results are enough to show that the mapping is ambiguous.
    """
    current_names = {slot.name for slot in slots}
    renames_by_count: dict[int, set[tuple[tuple[str, str], ...]]] = {0: {()}}
    for slot in slots:
        previous_renames, renames_by_count = renames_by_count, {}
        for matched, candidates in previous_renames.items():
            transitions: list[tuple[int, tuple[tuple[str, str], ...]]] = []
            if matched == len(saved) or slot.name is None:
                transitions.append((matched, ()))
            if matched < len(saved):
                if slot.name in (None, saved[matched]):
                    transitions.append((matched + 1, ()))
                elif slot.name and slot.name not in saved and saved[matched] not in current_names:
                    transitions.append((matched + 1, ((saved[matched], slot.name),)))
            for next_matched, rename in transitions:
                extended = {renames + rename for renames in candidates}
                merged = extended | renames_by_count.get(next_matched, set())
                renames_by_count[next_matched] = set(sorted(merged)[:2])
    return renames_by_count.get(len(saved), set())


def _match_by_name(saved: Sequence[str], slots: Sequence[Slot], *, is_other_table: bool) -> dict[str, str]:
    """Return an empty mapping if the names prove that no column was renamed. Raises `UnclearColumns` otherwise."""
    current_names = [slot.name for slot in slots if slot.name and (slot.name in saved or not slot.is_generated)]
    missing_names = [name for name in saved if name not in current_names]
    new_names = [name for name in current_names if name not in saved]
    if missing_names and new_names:
        raise UnclearColumns(f"{', '.join(missing_names)} was dropped, or renamed to {' or '.join(new_names)}")
    # A rebuilt table may order its columns differently, so the order is compared only within the same table.
    kept_names = [name for name in saved if name in current_names]
    moved_names = [old for old, current in zip(kept_names, current_names, strict=False) if old != current]
    if moved_names and not is_other_table:
        raise UnclearColumns(f"the name {moved_names[0]} may have passed to another column")
    return {}


def kept_versions(
    conn: psycopg.Connection[Any], library: Library, shape: Shape, columns: Sequence[Column]
) -> dict[str, str]:
    """Return the `xmin` of each finished row that only a migration has changed, keyed by the ctid of its saved row."""
    finishing_words = set[str]().union(
        *(names_in(library.statement(name).as_string(conn)) for name in library.finishing())
    )
    if "update" not in finishing_words:
        return {}
    compared_columns = [
        column
        for column in columns
        if column.name in shape.names and column.is_written and column.name not in finishing_words
    ]
    query = _sql(
        "versions",
        jobs=library.names()["jobs"],
        saved=identifier("relay", shape.origin.table),
        native=shape.native(),
        same=AND.join(_sql("same_id", column=identifier(name)) for name in library.identity()),
        now=COMMA.join(identifier("kept", column.name) for column in compared_columns),
        before=COMMA.join(column.value() for column in compared_columns),
        is_done=_is_done(library),
        inventory=library.statement("inventory", jobs=_sql("kept")),
    )
    # The query fails if the settings name a dropped column. The jobs are then refused, like any whose row has changed.
    with suppress(psycopg.ProgrammingError), conn.transaction():
        params = {**library.values(), "queues": None, "kinds": None, "places": shape.ctids}
        return dict(conn.execute(query, params).fetchall())
    return {}


def _is_done(library: Library) -> Composable:
    """Return the condition that row `t` still has the constants from `done`. A cancelled job has other values."""
    if not isinstance(library, Table):
        return TRUE
    constant_columns = [
        name for name, value in library.options.changes.items() if not isinstance(value, Expression) and value != NOW
    ]
    conditions = [
        _sql("has_value", column=identifier(name), value=library.sql.new_value(name)) for name in constant_columns
    ]
    return AND.join(conditions) if conditions else TRUE


def _sql(name: str, /, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/cutover/saved_rows/{name}").rstrip()).format(**parts)
