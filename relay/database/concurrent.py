"""Runs the steps of migrations that read a whole table, after their transaction and without blocking writers.

Nothing records how far a run got. The catalog shows which steps are done, so the next run continues an interrupted one.
This module imports no third-party library, because an application's own migrations use it too.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

from relay.basics.statements import statement
from relay.database.migrations import ConcurrentStep, Query, comments, unfinished
from relay.database.poolers import keeps_backend
from relay.errors import ActionRequired

POLL_S: Final = 0.2
"""Seconds between checks of whether another session is still building an index."""


def finish(conn: Any, query_on_new_connection: Query, on_notice: Callable[[str], None] = lambda text: None) -> None:
    """Run the concurrent steps that the database lacks. An index build waits for all transactions that began before it.

    Args:
        conn: a connection of psycopg or psycopg2 in autocommit, as the schema's owner. Its errors are not translated.
        query_on_new_connection: runs a statement on a new connection to the same address. It is used only behind
            a pooler.
        on_notice: receives progress messages.

    Raises:
        ActionRequired: another session interfered, and a step is still not done.
    """
    query = partial(_query, conn)
    if not unfinished(query):
        return
    with only_builder(conn, query_on_new_connection, on_notice):
        for step in unfinished(query):
            _run(query, step, on_notice)
        if remaining_steps := unfinished(query):
            raise ActionRequired(f"{remaining_steps[0]} was interrupted by another session; run: relay migrate")


def run(conn: Any, query_on_new_connection: Query, step: ConcurrentStep, on_notice: Callable[[str], None]) -> None:
    """Run one step that belongs to no migration. The other arguments are those of `finish`."""
    with only_builder(conn, query_on_new_connection, on_notice):
        _run(partial(_query, conn), step, on_notice)


def _query(conn: Any, sql: str) -> list[tuple[Any, ...]]:
    with conn.cursor() as cursor:
        cursor.execute(sql)
        return [tuple(row) for row in cursor.fetchall()] if cursor.description else []


def _run(query: Query, step: ConcurrentStep, on_notice: Callable[[str], None]) -> None:
    on_notice(_progress(query, step))
    if step.action == "create":
        # An interrupted build leaves an invalid index, which "if not exists" would accept.
        query(statement("database/migrate/drop_index").format(index=step.name))
    query(step.text)
    query(comments())


def _progress(query: Query, step: ConcurrentStep) -> str:
    transactions = [] if step.action == "validate" else query(statement("database/migrate/long_transactions"))
    blockers = ", ".join(f"process {pid} ({name}, open for {seconds} s)" for pid, name, seconds in transactions)
    return f"{step}; writers go on" + (f". It waits for the end of these transactions: {blockers}" if blockers else "")


def _has_own_session(conn: Any, query_on_new_connection: Query) -> bool:
    query = partial(_query, conn)
    if query(statement("database/database/backend_pid"))[0][0] == conn.info.backend_pid:
        return True
    try:
        return keeps_backend(query, query_on_new_connection)
    except Exception:  # noqa: BLE001 - the pooler may have no second connection, and each driver has its own errors
        return False


@contextmanager
def only_builder(conn: Any, query_on_new_connection: Query, on_notice: Callable[[str], None]) -> Iterator[None]:
    """Wait until no other session builds an index, and lift this session's time limits inside the block.

    It polls, because a session that waits for a lock holds a snapshot, and a build waits for every older snapshot.
    """
    query = partial(_query, conn)
    # Behind a pooler in transaction mode, a session's lock and settings would leak to other clients.
    is_own_session = _has_own_session(conn, query_on_new_connection)
    may_build_sql = statement(
        "database/migrate/try_lock_builds" if is_own_session else "database/migrate/nobody_builds"
    )
    if not query(may_build_sql)[0][0]:
        on_notice("waiting for another session, which builds an index")
        while not query(may_build_sql)[0][0]:
            time.sleep(POLL_S)
    if not is_own_session:
        yield
        return
    [(old_settings,)] = query(statement("database/migrate/begin_builds"))
    try:
        yield
    finally:
        # If the connection is lost, so are its lock and its settings, and the first error is the one to report.
        with suppress(Exception):
            query(statement("database/migrate/end_builds").format(before=old_settings))
