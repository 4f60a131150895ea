"""Samples the values of a custom table, from which the plan infers the meaning of its columns."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import errors as pg
from psycopg.sql import SQL, Composable

from relay.adopt.jobs import Parsed, Untranslatable, parse
from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.fragments import AND, COMMA, TRUE, literal_array, part, raw
from relay.adopt.libraries.custom_table.large_objects import has_large_objects
from relay.adopt.library import identifier
from relay.basics.statements import statement

MIN_SAMPLE_ROWS: Final = 20
"""The minimum number of rows from which conclusions about a column are drawn."""


class Spread(NamedTuple):
    """The distribution of a column's values in the sampled rows."""

    rows: int
    values: int
    """The number of different values, without null."""
    top_count: int
    """The number of rows with the most frequent value."""

    @property
    def is_skewed(self) -> bool:
        """True if one value fills more than a tenth of the rows, and occurs too often for that to be chance."""
        return self.top_count >= MIN_SAMPLE_ROWS / 2 and self.top_count * 10 > self.rows

    @property
    def is_varied(self) -> bool:
        return self.values >= MIN_SAMPLE_ROWS and not self.is_skewed

    @property
    def is_unique(self) -> bool:
        """True if nearly every row has a value of its own."""
        return self.values >= max(MIN_SAMPLE_ROWS, 0.9 * self.rows)


def condition(name: str, column: Column, other: Column | None = None, values: Sequence[object] = ()) -> Composable:
    """Return the condition `name` of `sample.sql`. These conditions never run code that the table's owner wrote."""
    return SQL(statement(f"adopt/inventory/sample/{name}")).format(
        column=raw(column.name), other=raw((other or column).name), values=literal_array(list(map(str, values)))
    )


class Sample:
    """Reads sample values of one table. If the role may not read the table, the table appears empty."""

    def __init__(self, conn: psycopg.Connection[Any], table: tuple[str, str]) -> None:
        self._conn = conn
        self._table = table
        ((zone, channels),) = conn.execute(statement("adopt/inventory/sample/surroundings"))
        self.time_zone: str = zone
        """The default time zone of the database's sessions."""
        self.channels: list[str] = channels
        """Some of the channels on which sessions listen."""

    def contents(self, column: Column) -> list[Parsed | Untranslatable]:
        """Return some values of a column, each parsed as JSON."""
        values = self._read("contents", column)
        return [parse(value.encode() if isinstance(value, str) else bytes(value)) for value in values]

    def has_large_objects(self, column: Column) -> bool:
        return has_large_objects(self._conn, self._table, column)

    def has_only_uuid7(self, column: Column) -> bool:
        return self._read("has_only_uuid7", column) == [True]

    def frequent(self, column: Column) -> list[str]:
        """Return the most frequent values of a column, as text."""
        return self._read("frequent", column)

    def among(self, column: Column, words: Sequence[str]) -> list[str]:
        """Return the column's values whose lower-case form is in `words`, however rare they are."""
        return self._read("among", column, words=list(words))

    def largest(self, column: Column) -> float:
        """Return the largest sampled value of a numeric column; 0 if there are no values."""
        return max(filter(None, self._read("largest", column)), default=0.0)

    def spread(self, column: Column) -> Spread:
        return Spread(*next(iter(self._read("spread", column)), (0, 0, 0)))

    def numbers(self, column: Column, *conditions: Composable) -> dict[int, int]:
        """Count the sampled rows that meet all conditions, by their value in `column`, the most frequent first."""
        return dict(self._read("numbers", column, {"condition": AND.join(conditions or [TRUE])}))

    def has_rows(self, *conditions: Composable) -> bool:
        """Return whether one of the first rows meets all conditions."""
        return bool(self._read("has_rows", None, {"condition": AND.join(conditions or [TRUE])}))

    def newest_and_oldest(self, age_column: Column, conditions: Sequence[Composable]) -> list[list[bool]]:
        """Return the results of the conditions for the newest rows and for the oldest, the newest row first."""
        return self._read("newest_and_oldest", age_column, {"conditions": COMMA.join(conditions)})

    def overtakers(self, priority: Column, since: Column, ran_at: Column, *conditions: Composable) -> tuple[int, int]:
        """Count the jobs that ran before an older job.

        Returns how many overtook a job with a lower `priority` number, and how many overtook one with a higher number.
        """
        parts = {"since": raw(since.name), "ran_at": raw(ran_at.name), "condition": AND.join(conditions or [TRUE])}
        high, low = next(iter(self._read("overtakers", priority, parts)), (0, 0))
        return high, low

    def is_recent(self, column: Column, zone: str) -> bool:
        """Return whether the column's latest timestamp is only minutes old when it is read as a time in `zone`."""
        return self._read("is_recent", column, zone=zone) == [True]

    def _read(self, name: str, column: Column | None, parts: Mapping[str, Composable] = {}, **values: Any) -> list[Any]:
        column_sql = raw(column.name) if column else TRUE
        value = column_sql if column and column.type == "bytea" else part("text", column_sql)
        query = SQL(statement(f"adopt/inventory/sample/{name}")).format(
            jobs=identifier(*self._table), column=column_sql, value=value, **parts
        )
        try:
            with self._conn.transaction():
                return [value for (value,) in self._conn.execute(query, values)]
        except pg.InsufficientPrivilege, pg.CharacterNotInRepertoire, pg.UntranslatableCharacter:
            return []
