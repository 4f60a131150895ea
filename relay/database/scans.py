"""Scans: statements whose answer needs a whole backlog. They read each page of a table at most once."""

import math
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, LiteralString

import psycopg

from relay.basics.statements import statement
from relay.database.connection import Database

NO_FLOORS: Final[Mapping[str, Any]] = {
    "floors": "{}",
    "server": None,
    "since": 0,
    "older_xids": "{}",
    "due_from": -math.inf,
    "expiring_from": -math.inf,
}
"""The statement parameters of `sql/maintenance/floors.sql` with which every scan starts at the beginning."""


@contextmanager
def snapshot(database: Database) -> Iterator[psycopg.Connection[Any]]:
    """A transaction whose statements all see the same rows. Raises as `Database.query` does."""
    session = database.connection()
    previous_level, session.isolation_level = session.isolation_level, psycopg.IsolationLevel.REPEATABLE_READ
    try:
        with database.transaction() as conn:
            yield conn
    finally:
        if not session.closed:
            session.isolation_level = previous_level


def scan(
    conn: psycopg.Connection[Any],
    sql: LiteralString,
    params: Mapping[str, Any] | None = None,
    *,
    is_index_only: bool = False,
) -> list[tuple[Any, ...]]:
    """Return the rows of a statement that only reads, in PostgreSQL's binary format.

    The statement must not look up rows through an index one by one, because each lookup might become a scan.

    Args:
        is_index_only: True if indexes of the outbox have all the columns that the statement needs.
    """
    # The rollback restores the planner's settings.
    with conn.transaction(force_rollback=True):
        conn.execute(statement("database/scans/begin"), {"is_index_only": is_index_only})
        # The statement is not prepared, because only a custom plan can drop the unused filters.
        return conn.execute(sql, params, binary=True, prepare=False).fetchall()


def query_by_scan(database: Database, sql: LiteralString, params: Mapping[str, Any]) -> list[tuple[Any, ...]]:
    """Like `scan`, in a transaction of its own. Raises as `Database.query` does."""
    with database.transaction() as conn:
        return scan(conn, sql, params)
