"""Finds what a relay's role needs for a bridge beyond the privileges on its table, which the setup grants."""

from typing import Any

import psycopg

from relay.adopt.libraries.sql_text import qualified_names, strings_in
from relay.adopt.libraries.table import Table
from relay.basics.statements import statement


def missing_grants(conn: psycopg.Connection[Any], table: Table) -> list[str]:
    """Return the GRANT statements for the other objects that the bridge's SQL names.

    The setup does not run them, because only the owner can decide whether relays may read other tables.
    """
    return [sql for (sql,) in conn.execute(statement("adopt/bridge_checks/missing_grants"), _parameters(table))]


def code_warning(conn: psycopg.Connection[Any], table: Table) -> str | None:
    """Name the triggers and functions that may need further grants. Only running them could tell which."""
    titles = [
        title for (title,) in conn.execute(statement("adopt/bridge_checks/code_with_queries"), _parameters(table))
    ]
    if not titles:
        return None
    return (
        f"{' and '.join(titles)} will run with the relay's role. Grant relay_worker the privileges that this code "
        "needs, or no row is sent"
    )


def _parameters(table: Table) -> dict[str, Any]:
    # The relay's search_path has none of the application's schemas, so the SQL must qualify each name.
    texts = [text for source in table.options.expressions for text in (source.sql, *strings_in(source.sql))]
    objects = {pair for text in texts for pair in qualified_names(text)}
    return {
        "schema": table.table[0],
        "table": table.table[1],
        "schemas": [schema for schema, _ in objects],
        "names": [name for _, name in objects],
        "deletes": not table.options.changes,
        "changed": list(table.options.changes),
    }
