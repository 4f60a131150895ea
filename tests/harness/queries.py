"""Short statements on a test's own connection."""

from typing import Any

from psycopg import Connection


def value(conn: Connection, sql: str) -> Any:
    row = conn.execute(sql.encode()).fetchone()
    assert row is not None
    return row[0]


def insert(conn: Connection, **values: Any) -> int:
    """Insert one message; answer how many rows the database says it inserted."""
    values = {"kind": "x", "payload": "{}", **values}
    names, marks = ", ".join(values), ", ".join(f"%({name})s" for name in values)
    return conn.execute(f"insert into relay.outbox ({names}) values ({marks})".encode(), values).rowcount
