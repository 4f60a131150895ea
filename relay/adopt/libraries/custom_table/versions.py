"""Finds the columns by which workers may claim a job optimistically, as in `where id = ? and lock_version = ?`.

Such a claim does not look at the job's state. It fails for a moved job only if the move has changed the version too.
"""

from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import Column, Definition
from relay.adopt.libraries.custom_table.checks import NUMBERS


def version_columns(table: str, definition: Definition) -> list[Column]:
    """Return the columns that seem to hold the version of a row.

    In an outbox or in a unique index, a column named `version` is more likely the version of an aggregate, which the
    relay must not change.
    """
    is_outbox = words.looks_like_outbox(table, definition.columns)
    unique_columns = {name for index in definition.indexes if index.is_unique for name in index.columns}

    def is_version(column: Column) -> bool:
        name = words.plain(column.name)
        if words.LOCK_VERSION.search(name):
            return column.type in (*NUMBERS, "numeric", "uuid", "text", "character varying")
        return name in words.VERSION and not is_outbox and column.type in (*NUMBERS, "numeric", "uuid")

    return [
        column
        for column in definition.columns.values()
        if is_version(column) and not column.is_generated and column.name not in unique_columns
    ]


def next_version(column: Column) -> str:
    """Return the SQL of a version that differs from the one that the column has."""
    if column.type not in (*NUMBERS, "numeric"):
        return "gen_random_uuid()"
    return f"{column.quoted} + 1" if column.not_null else f"coalesce({column.quoted}, 0) + 1"
