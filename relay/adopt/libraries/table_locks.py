"""The locks on an adopted table. An application's migration may wait for them, but must not lose a deadlock.

Two rules ensure that:

- A transaction that will write takes its write locks before it reads. Otherwise it would wait for a stronger lock while
  it holds a weaker one. If a migration then asks for an exclusive lock, PostgreSQL aborts that migration at once.
- A transaction that locks several tables waits only briefly for each, and so gives up before PostgreSQL looks for a
  deadlock.

`LOCK TABLE` is no way to take the write locks, because a grant on columns does not permit it.
"""

from collections.abc import Iterable, Mapping
from typing import Any
from uuid import uuid4

import psycopg
from psycopg.sql import SQL, Composable, Composed, Identifier

from relay.adopt.libraries.sql_text import code_tokens
from relay.adopt.library import Library, identifier
from relay.basics.statements import statement


def begin_reading(conn: psycopg.Connection[Any], library: Library) -> None:
    """Make the open transaction a read-only one for reading jobs."""
    conn.execute(statement("adopt/inventory/report/begin"))
    enter_zone(conn, library.session_zone)
    if len(library.relations()) > 1:
        wait_briefly(conn)


def begin_moving(conn: psycopg.Connection[Any], library: Library, adoption: str) -> None:
    """Prepare the open transaction for changing the jobs of the adoption with this name."""
    conn.execute(statement("adopt/polling/transfer/begin"), {"adoption": adoption})
    enter_zone(conn, library.session_zone)


def enter_zone(conn: psycopg.Connection[Any], zone: str) -> None:
    """Run the rest of a transaction that has begun in UTC in this time zone."""
    if zone != "UTC":
        set_zone(conn, zone)


def set_zone(conn: psycopg.Connection[Any], zone: str) -> None:
    """Run the rest of any transaction in this time zone."""
    conn.execute(statement("adopt/libraries/table_locks/set_zone"), {"zone": zone})


def wait_briefly(conn: psycopg.Connection[Any]) -> None:
    """Limit each of the open transaction's waits for a lock."""
    conn.execute(statement("adopt/libraries/table_locks/brief_wait"))


def write_lock_script(
    conn: psycopg.Connection[Any],
    library: Library,
    writes: Iterable[Composable],
    params: Mapping[str, Any],
    *,
    tables: Iterable[tuple[str, str]] = (),
) -> bytes:
    """Return SQL that takes the table locks of the statements `writes` in one round trip, and changes nothing.

    Args:
        tables: further tables to lock for writing, without their partitions.
    """
    relations = library.relations()
    first_tables = [*tables, *(relations[placeholder] for placeholder in library.locked_first())]
    # Behind a pooler, an interrupted script could leave its prepared statement to another client.
    name = Identifier(f"relay_lock_{uuid4().hex}")
    locks = [_sql("of_table", name=name, table=identifier(*table)) for table in first_tables]
    locks += [_sql("of_statement", write=write) for write in writes if _can_be_planned(write.as_string(conn))]
    cursor = psycopg.ClientCursor(conn)
    statements = [
        cursor.mogrify(statement("adopt/polling/transfer/enter_schema"), {"schema": library.table[0]}),
        *(cursor.mogrify(lock, {**library.values(), **params}) for lock in locks),
        statement("adopt/polling/transfer/leave_schema"),
    ]
    # A statement may end with a comment.
    return "\n;\n".join(statements).encode(conn.info.encoding)


def is_partitioned_by_id(conn: psycopg.Connection[Any], library: Library) -> bool:
    """Return whether a job's id alone, as a single column, excludes partitions of the main table."""
    params = {"schema": library.table[0], "table": library.table[1], "id_columns": list(library.identity())}
    return conn.execute(statement("adopt/libraries/table_locks/is_partitioned_by_id"), params).fetchone() == (True,)


def update_of(library: Library, column: str) -> Composed:
    """Return a statement for `write_lock_script` that stands for any update of this column of the main table."""
    return _sql("any_update", table=identifier(*library.table), column=identifier(column))


def _can_be_planned(sql: str) -> bool:
    """Return whether EXPLAIN accepts the statement. An adapter may also use others, such as CALL."""
    return code_tokens(sql)[0].lower() in ("(", "with", "select", "insert", "update", "delete", "merge")


def _sql(name: str, /, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/libraries/table_locks/{name}")).format(**parts)
