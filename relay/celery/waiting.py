"""Keeps Celery tasks in memory until SQLAlchemy commits, and then writes them to the outbox in that transaction.

An asynchronous session or connection needs this because Celery's `delay` cannot await a statement. A synchronous
session needs it because any read begins a transaction, which the application may never commit. A task that was written
in such a transaction would be lost.

A task that follows a commit, with no change in between, is about the committed data, as in `session.commit();
task.delay(order.id)`. Such a task joins no later transaction, unless the application has begun one explicitly.
"""

from collections.abc import Callable, Sequence
from itertools import groupby
from typing import Any

from relay.celery.joined import ROLLED_BACK, WILL_ROLL_BACK, Tasks, drop, has_failed, has_written, log_drop, try_insert
from relay.celery.rows import insert
from relay.celery.sends import Send, names_in, report_outcome, rows_in, send_standalone
from relay.celery.tracking import CHANGE, transaction_of
from relay.write.sessions import _connections, listen, write_connection


class SessionTasks(Tasks):
    """The tasks of a `Session`. A commit writes the tasks, and a rollback drops them.

    The session may also be closed without a commit or a rollback. If it has uncommitted changes then, the tasks are
    dropped together with those changes. If it has no changes, the tasks are written on their own.
    """

    def __init__(self, session: Any) -> None:
        super().__init__(session)
        self.outbox_bind: Any = None
        """The current transaction's bind on `outbox_database`, if known. It need not be the session's default bind."""
        self._tasks: list[tuple[Send, Any]] = []
        """Each unwritten task, with its transaction or savepoint."""
        self._ended = self.committed = False
        """`_ended` is True if a transaction has ended since the session was bound. `committed` is True if a transaction
        has committed since then.
        """
        self._committing: Any = None
        self._connections: list[Any] = []
        """The connections of the current transaction."""
        self._is_wrapped: bool = hasattr(session.bind, "in_transaction") and session.bind.in_transaction()
        """True if the session runs inside an outer transaction that its commits do not end, as in a test. Asking the
        server for uncommitted changes is useless then, because the answer includes what the session has committed.
        """
        for connection in _connections(session):
            self._after_begin(session, None, connection)
        cannot_ask = any(self._is_wrapped or conn.dialect.is_async for conn in self._connections)
        self._changed: bool = cannot_ask or bool(session.new) or self._server_has_changes()
        """True if the transaction has changes. A transaction that began before `bind` counts as changed if the server
        cannot be asked, which is so for an asynchronous session and inside an outer transaction.
        """
        listen(session, "after_begin", self._after_begin)
        listen(session, "transient_to_pending", self._note_change)
        listen(session, "before_commit", self._before_commit)
        listen(session, "after_commit", self._after_commit)
        listen(session, "after_rollback", self._after_rollback)
        listen(session, "after_transaction_end", self._after_transaction_end)

    def __del__(self) -> None:
        # Call no `on_end`, because the garbage collector may have interrupted the client that it would use.
        log_drop(names_in(self._take()), "its session was neither committed nor closed")

    def enter(self) -> None:
        self._ended = self.committed = False

    def fail(self) -> None:
        """Note that an exception has ended the `bind` block.

        The open transaction then counts as changed, so that closing the session drops its tasks. If the application has
        committed in the block, the exception changes nothing, because the tasks may be about the committed data.
        """
        self._changed |= self.conn.in_transaction() and not self.committed

    def is_open(self) -> bool:
        """Return whether a task would join a transaction.

        A task also joins the first transaction of a `bind` block if that transaction has not begun yet. `add` then
        begins it.
        """
        if self.conn.in_transaction():
            return not self._follows_commit()
        return not (self._ended or self.committed or getattr(self.conn, "autocommit", False))

    def _follows_commit(self) -> bool:
        """Return whether the open transaction has begun by itself after a commit, and has only read."""
        session = self.conn
        origin = getattr(session.get_transaction(), "origin", None)
        is_implicit = getattr(origin, "name", None) == "AUTOBEGIN" and not session.in_nested_transaction()
        if not (self.committed and is_implicit):
            return False
        # A task must not overtake one that has joined the transaction.
        if self._tasks or self._has_changes():
            return False
        return self._is_wrapped or not any(map(_has_written, self._connections))

    def _has_changes(self) -> bool:
        session = self.conn
        return self._changed or bool(session.deleted) or any(map(session.is_modified, session.dirty))

    def _server_has_changes(self) -> bool:
        return not self._is_wrapped and any(map(server_has_changes, self._connections))

    def add(self, sends: Sequence[Send]) -> None:
        session = self.conn
        transaction = session.get_nested_transaction() or session.get_transaction() or self._begin()
        self._changed = self._has_changes() or self._server_has_changes()
        self._tasks += [(send, transaction) for send in sends]
        # A listener of the commit, or of its flush, may send a task when `_before_commit` can no longer run.
        if transaction_of(session).is_committing and transaction.is_active and not session.in_nested_transaction():
            self._write()

    def send_after_commit(self, sends: Sequence[Send]) -> None:
        self.add(sends)

    def before_wait(self) -> None:
        if self.committed and not self._changed:
            self._drop_or_send(dropped=False)

    def uncommitted(self) -> set[str | None]:
        return {send.message_id for send, _ in self._tasks}

    def cancel(self, message_id: str) -> bool | None:
        cancelled_sends = self._take(lambda send, _: send.message_id == message_id)
        return True if cancelled_sends else None

    def _take(self, matches: Callable[[Send, Any], bool] = lambda *_: True) -> list[Send]:
        all_tasks = self._tasks
        self._tasks = [task for task in all_tasks if not matches(*task)]
        return [task[0] for task in all_tasks if matches(*task)]

    def _begin(self) -> Any:
        """Begin a transaction for a task, and return the transaction.

        The application does not know of this transaction, and may call `session.begin()` itself, which would raise. So
        `begin` is replaced for one call, and returns this transaction to the application.
        """
        session = self.conn
        vars(session).pop("begin", None)
        transaction = session.begin()

        def begin(*args: Any, **options: Any) -> Any:
            del session.begin
            is_same = session.get_transaction() is transaction and not any([*args, *options.values()])
            return transaction if is_same else session.begin(*args, **options)

        session.begin = begin
        return transaction

    def _after_begin(self, session: Any, transaction: Any, connection: Any) -> None:
        from sqlalchemy import event

        if connection not in self._connections:
            self._connections.append(connection)
        if not event.contains(connection, "before_cursor_execute", self._before_statement):
            event.listen(connection, "before_cursor_execute", self._before_statement)

    def _before_statement(self, connection: Any, cursor: Any, sql: str, *_: object) -> None:
        if not self._changed and self.conn.in_transaction() and CHANGE.match(sql):
            self._changed = True

    def _note_change(self, *_: object) -> None:
        self._changed = True

    def _before_commit(self, session: Any) -> None:
        # SQLAlchemy also fires this event when a savepoint is released, and the tasks are not written then. If the
        # outer transaction commits while a savepoint is open, the event can fire twice with the same savepoint. The
        # second of those events writes the tasks.
        savepoint = session.get_nested_transaction()
        previous_savepoint = self._committing
        self._committing = savepoint
        if savepoint is None or savepoint is previous_savepoint:
            session.flush()  # Listeners of the flush may add tasks.
            self._write()

    def _write(self) -> None:
        if sends := [send for send, _ in self._tasks if rows_in([send])]:
            conn = write_connection(self.conn, atomic=True, default=self.outbox_bind)
            if not try_insert(conn, sends, conn.connection.dbapi_connection):
                return
        self._track(self._take(lambda send, _: not send.bypass_reason), 0)

    def _after_commit(self, session: Any) -> None:
        if not session.in_nested_transaction():
            self._changed = False
            self.committed = True
            self._is_wrapped |= any(conn.in_transaction() for conn in self._connections)
            self._end("committed")

    def _after_rollback(self, session: Any) -> None:
        savepoint = session.get_nested_transaction()
        sends = self._take(lambda _, transaction: savepoint is None or _is_within(transaction, savepoint))
        drop(sends, ROLLED_BACK)

    def _after_transaction_end(self, session: Any, transaction: Any) -> None:
        if transaction.parent is None:
            changed = self._changed
            self._changed = False
            self._ended = True
            self._connections = []
            self.outbox_bind = None
            self._end("dropped")
            self._drop_or_send(dropped=changed)

    def _drop_or_send(self, *, dropped: bool) -> None:
        """Drop or send the tasks that no commit has written."""
        sends = self._take()
        if dropped:
            drop(sends, "its session was closed with uncommitted changes, or after an exception")
            return
        report_outcome(sends, "alone")
        for _, app_sends in groupby((send for send in sends if send.rows), lambda send: send.app):
            send_standalone(list(app_sends))


def _has_written(conn: Any, *, locks_count: bool = True) -> bool:
    """Ask the server whether the transaction has written. SQL text does not reveal the writes inside a function."""
    if conn.dialect.is_async or conn.closed or conn.invalidated:
        return False
    return has_written(conn.connection.dbapi_connection, if_unknown=False, locks_count=locks_count)


def server_has_changes(conn: Any) -> bool:
    """As `_has_written`, but locking a row does not count."""
    return _has_written(conn, locks_count=False)


def _is_within(transaction: Any, outer: Any) -> bool:
    return transaction is not None and (transaction is outer or _is_within(transaction.parent, outer))


class ConnectionTasks(Tasks):
    """The tasks of a `Connection`. An asynchronous connection writes them at its next savepoint or its commit."""

    def __init__(self, conn: Any) -> None:
        from sqlalchemy import event

        super().__init__(conn)
        self._unwritten: list[Send] = []
        self.committed = False
        for name in "savepoint", "release_savepoint", "commit", "rollback_savepoint", "rollback":
            event.listen(conn, name, getattr(self, f"_on_{name}"))

    def is_open(self) -> bool:
        conn = self.conn
        if not conn.in_transaction() or getattr(conn.connection.dbapi_connection, "autocommit", None) is True:
            return False
        transaction = transaction_of(conn)
        only_reads = not (transaction.is_explicit or transaction.has_changed)
        may_follow_commit = self.committed and only_reads and not self._savepoints
        return not may_follow_commit or _has_written(conn)

    def add(self, sends: Sequence[Send]) -> None:
        if self.conn.dialect.is_async:
            self._unwritten += sends
        elif has_failed(self.conn.connection.dbapi_connection):
            return drop(sends, WILL_ROLL_BACK)
        else:
            insert(self.conn, rows_in(sends))
        return self._track(sends, self._last_savepoint)

    def cancel(self, message_id: str) -> bool | None:
        if not self.conn.dialect.is_async:
            return super().cancel(message_id)
        all_sends = self._unwritten
        self._unwritten = [send for send in all_sends if send.message_id != message_id]
        return True if len(self._unwritten) < len(all_sends) else None

    def _write(self) -> None:
        sends, self._unwritten = self._unwritten, []
        try:
            insert(self.conn, rows_in(sends))
        except BaseException:
            # After an error in this event, SQLAlchemy may regard the transaction as ended, and not roll it back. So
            # discard the connection, which makes the server roll back.
            self.conn.invalidate()
            self._on_rollback()
            raise

    def _on_savepoint(self, *_: object) -> None:
        self._write()
        self._begin_savepoint()

    def _on_release_savepoint(self, *_: object) -> None:
        self._write()
        del self._savepoints[-1:]

    def _on_commit(self, *_: object) -> None:
        self._write()
        self._savepoints = []
        self.committed = True
        self._end("committed")

    def _on_rollback_savepoint(self, *_: object) -> None:
        self._unwritten = []
        self._end("dropped", self._savepoints.pop() if self._savepoints else 0)

    def _on_rollback(self, *_: object) -> None:
        self._unwritten = []
        self._savepoints = []
        self._end("dropped")
