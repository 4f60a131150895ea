"""Distinguishes queue tables from related tables, such as those for results, history and schedules."""

from collections.abc import Mapping

from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import Definition, read_definition
from relay.adopt.libraries.custom_table.checks import TIMES
from relay.database.connection import Database


def is_queue(database: Database, table: tuple[str, str], types: Mapping[str, str]) -> bool:
    """Return whether the plan should suggest this table as a queue. `types` maps its columns to their SQL types."""
    if not words.looks_like_queue(table[1], types):
        return False
    with database.transaction() as conn:
        definition = read_definition(conn, table)
    return definition is not None and result_only_column(definition) is None


def result_only_column(definition: Definition) -> str | None:
    """Return a NOT NULL column such as `finished_at`, which shows that all rows have already run; else None."""
    for column in definition.columns.values():
        name = words.plain(column.name)
        is_end = column.type in TIMES and (words.END.search(name) or words.meaning_of_mark(name) in ("done", "failed"))
        # A constant default is a placeholder for "not finished yet", so such a column proves nothing.
        if is_end and column.not_null and not (column.default or "").startswith("'"):
            return column.name
    return None
