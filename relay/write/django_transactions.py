"""Refuses a task that would escape the transaction of another database of Django.

Writing the task to that database instead could strand it, because every database has an outbox, but not a relay.
Writing it after that database's commit would lose it in a crash.
"""

import sys
from typing import Any, Final

from relay.basics.statements import statement
from relay.errors import UsageError
from relay.write.django_threads import orm_thread

_IN_TRANSACTION: Final = 2


def refuse_other_transaction(alias: str | None, remedy: str) -> None:
    """Raise `UsageError` if the caller has a transaction on some database, but none on the task's database.

    Args:
        alias: the task's database, or None if it is not one of Django's.
        remedy: how to write the task to the other database, whose alias replaces `{}`.
    """
    connections = sys.modules["django.db"].connections
    other_aliases = [name for name in connections if name != alias]
    if not other_aliases or (alias and _would_join(_callers_connection(alias))):
        return
    for other in other_aliases:
        if _has_transaction(_callers_connection(other)):
            raise UsageError(
                f"this task would survive a rollback of the database {other!r}, because it is written to "
                f"{repr(alias) if alias else 'outbox_database'}: send it in transaction.on_commit(…, using={other!r}). "
                f"If {other!r} has an outbox and a relay, {remedy.format(repr(other))}"
            )


def _callers_connection(alias: str) -> Any:
    """Return the connection that runs the caller's queries, or None. A coroutine's queries run in another thread."""
    # Do not create a connection, because an unused database may lack its driver.
    own_conns = sys.modules["django.db"].connections.all(initialized_only=True)
    return orm_thread(alias)[1] or next((conn for conn in own_conns if conn.alias == alias), None)


def _would_join(conn: Any) -> bool:
    """Return whether a write on this connection would join a transaction of the application."""
    if conn is None:
        return False
    if conn.in_atomic_block:
        return _is_in_own_block(conn)
    return not (conn.autocommit if conn.connection else conn.settings_dict["AUTOCOMMIT"])


def _has_transaction(conn: Any) -> bool:
    """Return whether the application is in `atomic`, or commits manually and has written."""
    if conn is None:
        return False
    if conn.in_atomic_block:
        return _is_in_own_block(conn)
    driver = conn.connection
    if conn.vendor != "postgresql" or driver is None or conn.autocommit:
        return False
    if driver.info.transaction_status != _IN_TRANSACTION:
        return False
    with driver.cursor() as cursor:
        cursor.execute(statement("write/write/transaction_state"))
        _, has_written = cursor.fetchone()
    return bool(has_written)


def _is_in_own_block(conn: Any) -> bool:
    """Return False for the blocks that `TestCase` opens on each database, so that tests behave as production does."""
    return not all(getattr(block, "_from_testcase", False) for block in conn.atomic_blocks)
