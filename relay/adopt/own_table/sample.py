"""Reads some values of a table of your own, from which the plan guesses what its columns mean."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import psycopg
from psycopg.sql import SQL

from relay.adopt.jobs import Parsed, Untranslatable, parse
from relay.adopt.library import identifier
from relay.adopt.own_table.catalog import Column
from relay.adopt.own_table.fragments import part, raw
from relay.adopt.transfer import LenientText
from relay.statements import statement


class Sample:
    """The values of one table. It looks empty to a role that may not read it."""

    def __init__(self, conn: psycopg.Connection[Any], table: tuple[str, str]) -> None:
        self._conn = conn
        self._table = table
        ((zone, channels),) = conn.execute(statement("adopt/own_table/sample/surroundings"))
        self.time_zone: str = zone
        """The default time zone of the database's sessions."""
        self.channels: list[str] = channels
        """Some of the channels on which sessions listen."""

    def contents(self, column: Column) -> list[Parsed | Untranslatable]:
        """Return some values of a column, each parsed as JSON."""
        values = self._read("contents", column)
        return [parse(one.encode(errors="surrogateescape") if isinstance(one, str) else bytes(one)) for one in values]

    def frequent(self, column: Column) -> list[str]:
        """Return the most frequent values of a column, as text."""
        return self._read("frequent", column)

    def among(self, column: Column, words: Sequence[str]) -> list[str]:
        """Return the values of a column that are one of these words in lower case, however rare they are."""
        return self._read("among", column, words=list(words))

    def largest(self, column: Column) -> float:
        """Return the largest of some values of a column with numbers; 0 if it has none."""
        return max(filter(None, self._read("largest", column)), default=0.0)

    def _read(self, name: str, column: Column, **values: Any) -> list[Any]:
        own = raw(column.name)
        query = SQL(statement(f"adopt/own_table/sample/{name}")).format(
            jobs=identifier(*self._table), column=own, value=own if column.type == "bytea" else part("text", own)
        )
        cursor = self._conn.cursor()
        cursor.adapters.register_loader("text", LenientText)
        try:
            with self._conn.transaction():
                return [value for (value,) in cursor.execute(query, values)]
        except psycopg.errors.InsufficientPrivilege:
            return []
