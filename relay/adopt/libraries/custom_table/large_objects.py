"""Recognizes a column that holds only the number of a large object, as JPA's `@Lob` writes it."""

from typing import Any, Final

import psycopg
from psycopg.sql import SQL

from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import Column, Definition
from relay.adopt.libraries.custom_table.fragments import raw
from relay.adopt.libraries.custom_table.options import TableOptions, columns_of
from relay.adopt.library import identifier
from relay.basics.statements import statement

GUIDE: Final = "relay docs reference/table.md#large-objects"


def has_large_objects(conn: psycopg.Connection[Any], table: tuple[str, str], column: Column) -> bool:
    """Return whether a column refers to large objects, judging by its type, or else by a sample of its values."""
    if column.type not in ("text", "character varying"):
        return column.type.rpartition(".")[2] in ("oid", "lo")
    query = SQL(statement("adopt/inventory/sample/large_objects")).format(
        jobs=identifier(*table), column=raw(column.name)
    )
    try:
        with conn.transaction():
            return conn.execute(query, {}).fetchone() == (True,)
    except psycopg.errors.InsufficientPrivilege:
        return False


def content_of(column: Column) -> str:
    """Return the expression for the bytes of a column's large object."""
    return f"lo_get({column.quoted}::oid)"


def unread_large_objects(
    conn: psycopg.Connection[Any], table: tuple[str, str], definition: Definition, options: TableOptions
) -> list[str]:
    """Return a problem if `body` would send the number of a large object instead of its content."""
    names = columns_of(options.body)
    # Other SQL, such as a cast to a number or a function of the user's, is taken to be deliberate.
    if names - {"t", "coalesce", "text", "json", "jsonb", "jsonb_build_object", *definition.columns}:
        return []
    problems = []
    for column in definition.columns.values():
        is_payload = column.name == options.body or words.is_body(column.name)
        if column.name in names and is_payload and has_large_objects(conn, table, column):
            problems.append(
                f"body: expected a payload in {column.name}, got the numbers of large objects: use the SQL "
                f"{content_of(column)}, and see {GUIDE}"
            )
    return problems
