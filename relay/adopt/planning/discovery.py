"""Tells a queue from the tables beside it, such as those of results, of history and of schedules."""

from __future__ import annotations

from collections.abc import Mapping

from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import Definition, read_definition
from relay.adopt.libraries.custom_table.checks import TIMES
from relay.database.connection import Database


def is_queue(database: Database, table: tuple[str, str], types: Mapping[str, str]) -> bool:
    """Return whether the plan offers a table that nobody has named. `types` are those of its columns."""
    if not words.looks_like_queue(table[1], types):
        return False
    with database.transaction() as conn:
        definition = read_definition(conn, table)
    return definition is not None and result_only_column(definition) is None


def result_only_column(definition: Definition) -> str | None:
    """Return a column that every row must have, and that only a job which has run can have; None if there is none."""
    for column in definition.columns.values():
        name = words.plain(column.name)
        is_end = column.type in TIMES and (words.END.search(name) or words.meaning_of_mark(name) in ("done", "failed"))
        # A constant as the default stands for "not yet".
        if is_end and column.not_null and not (column.default or "").startswith("'"):
            return column.name
    return None
