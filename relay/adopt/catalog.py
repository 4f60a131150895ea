"""Whether a library's tables are there and are what its statements rely on."""

from __future__ import annotations

from typing import Any

import psycopg
from psycopg import errors as pg

from relay.adopt.library import Library
from relay.errors import RelayError
from relay.statements import statement


def problems(conn: psycopg.Connection[Any], library: Library) -> list[str]:
    """What is wrong with the tables; see `Library.check`."""
    relations = list(library.expected())
    wanted = {"schemas": [schema for schema, _ in relations], "tables": [table for _, table in relations]}
    found: dict[tuple[str, str], dict[str, str]] = {}
    hidden = set()
    for schema, table, column, type_name, secured in conn.execute(statement("adopt/columns"), wanted):
        found.setdefault((schema, table), {})[column] = type_name
        if secured:
            hidden.add(f"{schema}.{table}")
    return [
        *library.check(found),
        *(
            f"expected to see the rows of {table}, got row security: the relay's role needs a policy, or bypassrls"
            for table in sorted(hidden)
        ),
    ]


def explain(error: RelayError, library: Library) -> str:
    """What failed. The tables are not the relay's, so what to do is another thing than where its own are missing."""
    cause = error.__cause__
    text = (cause.diag.message_primary if isinstance(cause, psycopg.Error) else None) or str(error)
    if isinstance(cause, pg.InsufficientPrivilege):
        return f"{text}: the relay's role needs rights on the tables of {library.title}; see docs/migrating"
    if isinstance(cause, pg.UndefinedTable | pg.UndefinedColumn | pg.UndefinedFunction):
        return f"{text}: the tables are not those of {library.title}"
    return str(error)
