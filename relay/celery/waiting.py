"""Tasks that wait in memory until SQLAlchemy commits.

`delay` cannot await a statement, so an asynchronous session or connection writes its tasks when it is about to commit.
A synchronous session does the same, for another reason. It begins a transaction with any read, as in
`session.commit(); task.delay(order.id)`, and nobody commits that one. Such a task must not be lost.
"""

from __future__ import annotations

import logging
import re
import sys
from collections.abc import Callable, Sequence
from typing import Any, Final

from relay.celery.rows import insert
from relay.write.messages import Row

log: Final = logging.getLogger("relay.celery")

WriteAtOnce = Callable[[Sequence[Row]], None]

_ATTRIBUTE: Final = "_outbox_tasks"
_CHANGE: Final = re.compile(r"\s*(insert|update|delete|merge)\b", re.IGNORECASE)


def tasks_of(conn: Any) -> SessionTasks | ConnectionTasks | None:
    """Return the waiting tasks of a session or an asynchronous connection of SQLAlchemy; None for anything else."""
    orm = sys.modules.get("sqlalchemy.orm")
    owner = getattr(conn, "sync_session", conn)
    kind: type[SessionTasks | ConnectionTasks]
    if orm and isinstance(owner, orm.Session):
        kind = SessionTasks
    elif (owner := getattr(conn, "sync_connection", None)) is not None:
        kind = ConnectionTasks
    else:
        return None
    tasks: SessionTasks | ConnectionTasks = vars(owner).get(_ATTRIBUTE) or kind(owner)
    setattr(owner, _ATTRIBUTE, tasks)
    return tasks


class SessionTasks:
    """The tasks of a `Session`. A commit writes them, and a rollback drops them.

    If the session is closed without either, they are dropped with its changes. If it has none, they are written then.
    """

    def __init__(self, session: Any) -> None:
        from sqlalchemy import event

        self._session = session
        self._tasks: list[tuple[Row, Any, WriteAtOnce]] = []
        """Each task's row, its transaction or savepoint, and the function that writes it without a transaction."""
        self._changed: bool = session.in_transaction()
        """True if the transaction has changes. One that began before `bind` may have."""
        self._ended = self._committed = False
        """True if a transaction has ended since the session was bound; and if one has committed."""
        self._committing: Any = None
        event.listen(session, "after_begin", self._after_begin)
        event.listen(session, "transient_to_pending", self._note_change)
        event.listen(session, "before_commit", self._before_commit)
        event.listen(session, "after_commit", self._after_commit)
        event.listen(session, "after_rollback", self._after_rollback)
        event.listen(session, "after_transaction_end", self._after_transaction_end)

    def enter(self) -> None:
        """Note the start of a `bind` block."""
        self._ended = self._committed = False

    def fail(self) -> None:
        """Note an exception that ends the block. Tasks that follow a commit are about what was committed, and stay."""
        self._changed |= self._session.in_transaction() and not self._committed

    def is_open(self) -> bool:
        """Return whether a task would join a transaction. The first one of a block may still have to begin."""
        return self._session.in_transaction() or not self._ended

    def add(self, rows: Sequence[Row], write_at_once: WriteAtOnce) -> None:
        session = self._session
        transaction = session.get_nested_transaction() or session.get_transaction() or session.begin()
        self._changed = self._changed or bool(session.deleted) or any(map(session.is_modified, session.dirty))
        self._tasks += [(row, transaction, write_at_once) for row in rows]

    def remove(self, message_id: str) -> bool:
        """Drop a task; return False if it does not wait here."""
        before, self._tasks = self._tasks, [task for task in self._tasks if task[0].message_id != message_id]
        return len(before) > len(self._tasks)

    def _after_begin(self, session: Any, transaction: Any, connection: Any) -> None:
        from sqlalchemy import event

        if not event.contains(connection, "before_cursor_execute", self._before_statement):
            event.listen(connection, "before_cursor_execute", self._before_statement)

    def _before_statement(self, connection: Any, cursor: Any, sql: str, *_: object) -> None:
        if not self._changed and self._session.in_transaction() and _CHANGE.match(sql):
            self._changed = True

    def _note_change(self, *_: object) -> None:
        self._changed = True

    def _before_commit(self, session: Any) -> None:
        # This event is also that of a savepoint. If one is open at the real commit, it comes twice.
        savepoint, earlier = session.get_nested_transaction(), self._committing
        self._committing = savepoint
        if savepoint is None or savepoint is earlier:
            session.flush()  # Its listeners may add tasks.
            if self._tasks:
                insert(session, [row for row, _, _ in self._tasks])
                self._tasks = []

    def _after_commit(self, session: Any) -> None:
        if not session.in_nested_transaction():
            self._changed, self._committed = False, True

    def _after_rollback(self, session: Any) -> None:
        ended = session.get_nested_transaction() or session.get_transaction()
        self._tasks = [task for task in self._tasks if not _is_within(task[1], ended)]

    def _after_transaction_end(self, session: Any, transaction: Any) -> None:
        if transaction.parent is not None:
            return
        tasks, changed = self._tasks, self._changed
        self._tasks, self._changed, self._ended = [], False, True
        if tasks and changed:
            text = "a session was closed with uncommitted changes, so its tasks are dropped: %d"
            log.warning(text, len(tasks), extra={"code": "tasks_dropped"})
            return
        for row, _, write_at_once in tasks:
            write_at_once([row])


def _is_within(transaction: Any, outer: Any) -> bool:
    return transaction is not None and (transaction is outer or _is_within(transaction.parent, outer))


class ConnectionTasks:
    """The tasks of an `AsyncConnection`. A savepoint or a commit writes them first, and a rollback drops them."""

    def __init__(self, connection: Any) -> None:
        from sqlalchemy import event

        self._connection = connection
        self._rows: list[Row] = []
        for name in "savepoint", "release_savepoint", "commit":
            event.listen(connection, name, self._write)
        for name in "rollback_savepoint", "rollback":
            event.listen(connection, name, self._drop)

    def is_open(self) -> bool:
        return self._connection.in_transaction() and not self._connection.connection.dbapi_connection.autocommit

    def add(self, rows: Sequence[Row], write_at_once: WriteAtOnce) -> None:
        self._rows += rows

    def remove(self, message_id: str) -> bool:
        """Drop a task; return False if it does not wait here."""
        before, self._rows = self._rows, [row for row in self._rows if row.message_id != message_id]
        return len(before) > len(self._rows)

    def _write(self, connection: Any, *_: object) -> None:
        rows, self._rows = self._rows, []
        try:
            if rows:
                insert(connection, rows)
        except BaseException:
            # SQLAlchemy takes the transaction for ended now, and would not roll it back.
            connection.invalidate()
            raise

    def _drop(self, *_: object) -> None:
        self._rows = []
