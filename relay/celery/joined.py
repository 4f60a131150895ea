"""Tracks the tasks in a transaction of Django or psycopg. `waiting.py` does the same for SQLAlchemy."""

import sys
from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from relay.basics.private_api import private_api, unsupported
from relay.basics.statements import statement
from relay.celery.bypasses import log, summarize_names
from relay.celery.failures import is_database_error, sqlstate_of
from relay.celery.rows import insert
from relay.celery.sends import Outcome, Send, names_in, report_outcome, rows_in, send_standalone
from relay.write.connections import SqlCall, run_sync

_IDLE: Final = 0
_IN_TRANSACTION: Final = 2
_FAILED: Final = 3
"""libpq's status of a transaction that can only roll back."""
_READ_ONLY: Final = "25006"
ROLLED_BACK: Final = "its transaction was rolled back"
WILL_ROLL_BACK: Final = "its transaction can only roll back"


class _JoinedTask(NamedTuple):
    """A task in a transaction. The send report adds placeholders that have no message id and no name."""

    savepoint: int
    """The number of the last savepoint that was created before the task joined."""
    message_id: str | None
    name: str | None
    on_end: Callable[[Outcome], object] | None


class Tasks:
    """The tasks in the transaction of one connection. This class serves psycopg2, which reports no commit."""

    committed = True
    """True if the application has committed since it bound the connection, or if that is unknown."""

    def __init__(self, conn: Any) -> None:
        self.conn = conn
        self._joined: list[_JoinedTask] = []
        self._savepoints: list[int] = []
        """The numbers of the open savepoints, unless the library has numbers of its own."""
        self._last_savepoint = 0
        self._in_test = False

    def enter(self) -> None:
        """Note the start of a `bind` block."""

    def is_open(self) -> bool:
        """Return whether a task would join a transaction now."""
        conn = self.conn
        if conn.autocommit:
            return bool(conn.info.transaction_status != _IDLE)
        return not self.committed or has_failed(conn) or has_written(conn, if_unknown=True)

    def add(self, sends: Sequence[Send]) -> None:
        if has_failed(self.conn):
            drop(sends, WILL_ROLL_BACK)
        else:
            insert(self.conn, rows_in(sends))
            self._track(sends, self._last_savepoint)

    def send_after_commit(self, sends: Sequence[Send]) -> None:
        """Send tasks after the commit. If the library has no commit hook, send them now, as plain Celery does."""
        send_standalone(sends)

    def before_wait(self) -> None:
        """Send the tasks that need no commit, because the caller is about to wait for a result."""

    def uncommitted(self) -> set[str | None]:
        """Return the message ids of the tasks that wait for the commit."""
        return {task.message_id for task in self._joined}

    def cancel(self, message_id: str) -> bool | None:
        """Cancel a task in the transaction. Return whether the task was pending, or None if that is unknown."""
        return cancel_on(self.conn, message_id)

    def _track(self, sends: Sequence[Send], savepoint: int) -> None:
        for send in sends:
            name = next(iter(names_in([send])), None)
            self._joined.append(_JoinedTask(savepoint, send.message_id, name, send.on_end))

    def _end(self, outcome: Outcome, since_savepoint: int = 0) -> None:
        ended_tasks = []
        while self._joined and self._joined[-1].savepoint >= since_savepoint:
            ended_tasks.append(self._joined.pop())
        ended_tasks.reverse()
        if outcome == "dropped":
            log_drop([task.name for task in ended_tasks if task.name], ROLLED_BACK, in_test=self._in_test)
        for task in ended_tasks:
            if task.on_end:
                task.on_end(outcome)

    def _begin_savepoint(self) -> None:
        self._last_savepoint += 1
        self._savepoints.append(self._last_savepoint)


class PsycopgTasks(Tasks):
    """The tasks of a psycopg 3 connection.

    psycopg has no transaction events, so this class wraps `_exec_command`, which sends all transaction commands.
    """

    committed = False

    def __init__(self, conn: Any) -> None:
        super().__init__(conn)
        self._has_begun = conn.info.transaction_status != _IDLE
        """True if the observed commands have left a transaction open. If libpq disagrees, a command was missed."""
        with private_api("psycopg"):
            _ = conn._num_transactions
            conn._exec_command = partial(self._observe, conn._exec_command)

    def enter(self) -> None:
        self.committed = False
        if self.conn.info.transaction_status == _IDLE:  # A statement of the application may have ended a transaction.
            self._has_begun = False
            self._joined = []

    def is_open(self) -> bool:
        self._notice_missed_end()
        return bool(self.conn._num_transactions) or super().is_open()

    def add(self, sends: Sequence[Send]) -> None:
        super().add(sends)
        if self.conn.info.transaction_status == _IN_TRANSACTION and not (self._has_begun or self.conn.autocommit):
            raise unsupported("psycopg", "a transaction has begun without _exec_command")

    def _notice_missed_end(self) -> None:
        """If the transaction has ended unobserved, assume that it committed, so that no task is lost."""
        if self._has_begun and self.conn.info.transaction_status == _IDLE:
            self.committed = True
            self._has_begun = False
            self._joined = []

    def _observe(self, execute: Any, command: Any, *args: Any, **kwargs: Any) -> Generator[Any, Any, Any]:
        text = command if isinstance(command, bytes) else b""
        if text.startswith(b"BEGIN"):
            self._notice_missed_end()
        outcome: Outcome = "dropped" if text == b"ROLLBACK" or has_failed(self.conn) else "committed"
        try:
            return (yield from execute(command, *args, **kwargs))
        except BaseException:
            outcome = "dropped"
            raise
        finally:
            if text in (b"COMMIT", b"ROLLBACK"):
                self.committed |= outcome == "committed"
                self._savepoints = []
                self._has_begun = False
                self._end(outcome)
            elif text.startswith(b"BEGIN"):
                self._has_begun = True
            elif text.startswith(b"SAVEPOINT"):
                self._begin_savepoint()
            elif text.startswith(b"ROLLBACK TO"):
                self._end("dropped", self._savepoints[-1] if self._savepoints else 0)
            elif text.startswith(b"RELEASE"):
                del self._savepoints[-1:]


class DjangoTasks(Tasks):
    """The tasks of a Django connection. Each task is inserted as soon as the application sends it."""

    def __init__(self, conn: Any) -> None:
        super().__init__(conn)
        self._can_write = False
        # Wrap the connection's methods, because Django has no signal for a rollback. An `on_commit` callback would also
        # disturb application tests that count those callbacks.
        for name in "commit", "rollback", "savepoint_rollback", "close":
            setattr(conn, name, partial(self._observe, name, vars(conn).get(name)))

    def is_open(self) -> bool:
        return is_in_transaction(self.conn) and not self.follows_commit()

    def follows_commit(self) -> bool:
        """Return whether the application commits manually, and has changed nothing since its last commit."""
        conn = self.conn
        if conn.in_atomic_block or not is_in_transaction(conn):
            return False
        with private_api("django"):
            # Django sets this flag at each commit, and clears it when autocommit is turned on.
            has_committed = conn.run_commit_hooks_on_set_autocommit_on
        return bool(has_committed) and not self._must_roll_back() and not has_written(conn.connection, if_unknown=True)

    def add(self, sends: Sequence[Send]) -> None:
        conn = self.conn
        if self._must_roll_back():
            return drop(sends, WILL_ROLL_BACK)
        # Only the first task tests whether the transaction can write. The test may need a savepoint, and many
        # savepoints would slow the server.
        if self._can_write or not conn.in_atomic_block:
            insert(conn, rows_in(sends))
        elif not try_insert(conn, sends, conn.connection):
            return self.send_after_commit(sends)
        self._can_write |= bool(rows_in(sends))
        return self._track(sends, conn.savepoint_state)

    def send_after_commit(self, sends: Sequence[Send]) -> None:
        if not self.conn.in_atomic_block:
            return super().send_after_commit(sends)
        self.conn.on_commit(lambda: send_standalone(sends))
        return self._track(sends, self.conn.savepoint_state)

    def cancel(self, message_id: str) -> bool | None:
        return None if self._must_roll_back() or _seems_read_only(self.conn.connection) else super().cancel(message_id)

    def _track(self, sends: Sequence[Send], savepoint: int) -> None:
        self._in_test = any(getattr(block, "_from_testcase", False) for block in self.conn.atomic_blocks)
        super()._track(sends, savepoint)

    def _must_roll_back(self) -> bool:
        return self.conn.needs_rollback or has_failed(self.conn.connection)

    def _observe(self, name: str, override: Any, *args: Any, **kwargs: Any) -> None:
        method = override or partial(getattr(type(self.conn), name), self.conn)
        commits = name == "commit" and bool(self._joined) and not self._must_roll_back()
        method(*args, **kwargs)
        # A savepoint's name ends in its number: "s140_x3".
        arguments = [*args, *kwargs.values()]
        number = str(arguments[0]).rpartition("x")[2] if arguments else "0"
        if number.isdigit():
            self._end("committed" if commits else "dropped", int(number))
        if not self._joined:
            self._can_write = False


def watch_for_end(conn: Any) -> Callable[[], bool] | None:
    """Return a function that tells whether a connection of psycopg2 has ended a transaction since this call.

    psycopg2 has no hook for the end of a transaction, but it invalidates named cursors then. Executing an empty
    statement tests the cursor without contacting the server.
    """
    extensions = sys.modules.get("psycopg2.extensions")
    if extensions is None or not isinstance(conn, extensions.connection) or conn.closed:
        return None
    cursor = extensions.cursor(conn, "outbox_watch")

    def has_ended() -> bool:
        try:
            cursor.execute("")
        except conn.Error as error:
            return "empty query" not in str(error)
        return True

    return has_ended


def is_in_transaction(conn: Any) -> bool:
    """Return whether one of Django's connections is in a transaction, or begins one with its next statement."""
    if conn.in_atomic_block:
        return True
    autocommit = conn.autocommit if conn.connection else conn.settings_dict["AUTOCOMMIT"]
    return not autocommit


def has_failed(driver: Any) -> bool:
    """Return whether a statement has failed in the transaction of a driver's connection."""
    return getattr(getattr(driver, "info", None), "transaction_status", None) == _FAILED


def is_at_work(driver: Any) -> bool:
    """Return whether a driver's connection is in a transaction on the server, and can take a statement."""
    return getattr(getattr(driver, "info", None), "transaction_status", None) == _IN_TRANSACTION


def has_written(driver: Any, *, if_unknown: bool, locks_count: bool = True) -> bool:
    """Ask the server whether the open transaction of a synchronous driver's connection has changed or locked a row."""
    if not is_at_work(driver):
        return False
    # If the connection is lost, the application learns that from its own next statement.
    with suppress(Exception), driver.cursor() as cursor:
        cursor.execute(statement("celery/celery/has_written" if locks_count else "celery/celery/has_changed"))
        return bool(cursor.rowcount)
    return if_unknown


def drop(sends: Sequence[Send], reason: str) -> None:
    log_drop(names_in(sends), reason)
    report_outcome(sends, "dropped")


def log_drop(names: list[str], reason: str, *, in_test: bool = False) -> None:
    text = "task %s is dropped, because %s. To send it anyway, give it outbox=False"
    if names and in_test:  # Each of Django's tests ends with a rollback.
        log.info(text, summarize_names(names), reason, extra={"code": "tasks_dropped"})
    elif names:
        log.warning(text, summarize_names(names), reason, extra={"code": "tasks_dropped"})


def try_insert(conn: Any, sends: Sequence[Send], driver: Any) -> bool:
    """Write tasks in the transaction of `conn`, whose driver's connection is `driver`.

    Return False if the tasks must be sent after the commit instead. That happens if the transaction is read-only, or if
    the database refuses tasks that a worker sends. In a worker, raising the error would fail the running task, and no
    caller would retry it.
    """
    from_worker = any(send.from_worker for send in sends)
    rows = rows_in(sends)
    needs_savepoint = rows and (from_worker or _seems_read_only(driver))
    if not needs_savepoint:
        insert(conn, rows)
        return True
    _run(conn, "celery/celery/savepoint")
    written = True
    try:
        insert(conn, rows)
    except Exception as error:
        may_send_later = is_database_error(error) if from_worker else sqlstate_of(error) == _READ_ONLY
        if not may_send_later:
            raise
        _run(conn, "celery/celery/rollback_to_savepoint")
        written = False
    _run(conn, "celery/celery/release_savepoint")
    return written


def cancel_on(conn: Any, message_id: str) -> bool | None:
    call = SqlCall(statement("celery/celery/cancel_task"), {"message_id": message_id}, returns_rows=True)
    cancelled: bool | None = run_sync(conn, [call], require_transaction=False)[0][0][0]
    return cancelled


def _seems_read_only(driver: Any) -> bool:
    """Return whether the server has announced that it is read-only, as PostgreSQL 14 and later do."""
    status = getattr(getattr(driver, "info", None), "parameter_status", None)
    if status is None or driver.closed:
        return False
    return "on" in (status("default_transaction_read_only"), status("in_hot_standby"))


def _run(conn: Any, name: str) -> None:
    run_sync(conn, [SqlCall(statement(name), {}, returns_rows=False)])
