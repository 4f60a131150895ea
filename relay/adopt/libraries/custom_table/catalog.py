"""Reads the definition of a custom table from the system catalog."""

import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

import psycopg

from relay.basics.statements import statement


class Column(NamedTuple):
    name: str
    quoted: str
    """The name as it is written in SQL."""
    type: str
    """The type, without a length or a precision."""
    not_null: bool
    default: str | None
    """The SQL of the default."""
    is_generated: bool
    labels: list[str]
    """The values of its type, if that is an enum."""
    sequence: Literal["ordered", "cached", "blocks", "unordered"] | None = None
    """How the sequence that fills the column hands out its numbers; None if no sequence fills it."""
    is_readable: bool = True
    """Whether the connected role may select the column."""
    is_computed: bool = False
    """True if reading the column computes it, as in a view."""

    @property
    def is_numbered(self) -> bool:
        """True if the database gives each row a new value, from a sequence or as a UUID."""
        return self.sequence is not None or bool(re.search(r"uuid\w*\(", self.default or ""))

    @property
    def default_number(self) -> int | None:
        """The default, if it is a whole number. PostgreSQL prints a negative one as `'-1'::integer`."""
        match = re.fullmatch(r"[(']?(-?\d+)[)']?(::\w+)?", self.default or "")
        return int(match[1]) if match else None


class Index(NamedTuple):
    is_unique: bool
    predicate: str | None
    """The SQL condition of a partial index."""
    columns: list[str | None]
    """None stands for an expression."""
    descending: list[bool]
    is_plain: bool | None
    """True if the predicate calls no code that the table's owner has chosen, so that any role may evaluate it."""


class Check(NamedTuple):
    """A check constraint."""

    name: str
    sql: str
    columns: list[str]
    is_plain: bool
    """True if the constraint calls no user-defined code, so that any role can safely evaluate it."""


@dataclass(frozen=True)
class Definition:
    """A table's columns, indexes, constraints, rules and triggers."""

    is_table: bool
    """False for a view or a foreign table."""
    has_row_security: bool
    referenced_by: list[str]
    """The tables that have a foreign key to this one."""
    rules: list[str]
    has_custom_casts: bool
    """True if converting a column to text or JSON can run code of its type's owner."""
    has_system_columns: bool
    """True if the connected role can select a row's `xmin`, `cmin` and `ctid`."""
    columns: dict[str, Column]
    indexes: list[Index]
    """The primary key comes first."""
    checks: list[Check]
    notifying_triggers: list[str]
    """The source of each trigger function that sends a notification at an insert."""

    def unique_keys(self) -> list[list[str]]:
        """Return the sets of columns that are unique in the whole table, the primary key first."""
        unique_indexes = [index.columns for index in self.indexes if index.is_unique and index.predicate is None]
        return [list(filter(None, columns)) for columns in unique_indexes if all(columns)]

    def runs_untrusted_code(self, sql: str) -> bool:
        """Return whether SQL that was drafted from this definition could run user-defined casts or functions."""
        conditions = [index.predicate for index in self.indexes if index.predicate and not index.is_plain]
        return self.has_custom_casts or any(condition in sql for condition in conditions)

    def is_unique(self, columns: Collection[str]) -> bool:
        """Return whether an index ensures that no two rows have the same values in `columns`."""
        return any(set(key) <= set(columns) for key in self.unique_keys())

    def is_indexed(self, columns: Collection[str]) -> bool:
        """Return whether an index finds any row by its values in `columns`."""
        return any(index.predicate is None and index.columns[0] in columns for index in self.indexes)


def read_definition(conn: psycopg.Connection[Any], table: tuple[str, str]) -> Definition | None:
    """Return the definition of the table with this schema and name; None if there is no such table."""
    table_row = conn.execute(
        statement("adopt/libraries/custom_table/catalog/table"), {"schema": table[0], "table": table[1]}
    ).fetchone()
    if table_row is None:
        return None
    oid, is_table, has_row_security, referenced_by, rules, has_custom_casts, has_system_columns = table_row

    def rows(name: str) -> list[Any]:
        return conn.execute(statement(f"adopt/libraries/custom_table/catalog/{name}"), {"oid": oid}).fetchall()

    columns = {row[0]: Column(*row) for row in rows("columns")}
    indexes = [Index(*row) for row in rows("indexes")]
    checks = [Check(*row) for row in rows("checks")]
    triggers = [source for (source,) in rows("notifying_triggers")]
    return Definition(
        is_table, has_row_security, referenced_by, rules, has_custom_casts, has_system_columns, columns, indexes,
        checks, triggers,
    )  # fmt: skip
