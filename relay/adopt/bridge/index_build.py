"""Builds a bridge's indexes concurrently: once among all setups, and never at the expense of a migration.

A concurrent build waits for older transactions. A migration that asks for the table meanwhile waits for the build, and
would lose the resulting deadlock, so the build gives way. An interrupted build leaves an invalid index, which slows
writers down and serves no query, so that index is dropped.
"""

import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final

import psycopg

from relay.basics.statements import statement
from relay.database.concurrent import POLL_S
from relay.database.connection import Connection, Database
from relay.database.failures import translated
from relay.database.locks import NoticeCallback
from relay.errors import ActionRequired, DatabaseUnavailable, RelayError
from relay.runtime.timers import Interval

LOCK_WAIT_S: Final = 10.0
"""Seconds for which a step of the setup waits for the application's transactions, unless the setup is patient."""
MAX_ATTEMPTS: Final = 3
"""The number of builds that a patient setup starts, if each has to give way."""


class GaveWay(ActionRequired):
    """A statement was cancelled, because another session was waiting for the table."""

    def __init__(self) -> None:
        super().__init__("the index build has given way to a session that needs the table")


@dataclass
class IndexBuild:
    """The missing indexes of one table.

    Args:
        connect: returns a further connection.
        pending: returns the statements that remain, which drop invalid indexes and create missing ones.
        is_patient: the build waits for older transactions, however long they last.
    """

    database: Database
    connect: Callable[[], Database]
    table: tuple[str, str]
    pending: Callable[[], list[str]]
    on_notice: NoticeCallback
    is_patient: bool

    def run(self) -> None:
        """Build the indexes, unless another setup does. A failure is only a warning."""
        if not (self.is_patient or self._wait_for_older_transactions()):
            self.on_notice("Warning: the index was not built, because it would wait for a long transaction")
            return
        with closing(self.connect()) as guard, _only_setup(guard, waits=self.is_patient) as has_turn:
            if not has_turn:
                return
            try:
                self._build(guard)
            except RelayError as error:
                self.on_notice(f"Warning: {error}")
                self._drop_invalid_indexes(guard)

    def _wait_for_older_transactions(self) -> bool:
        """Return True once the transactions that are open now have ended, or False if the setup's patience has."""
        transactions = set(self._query("older_transactions"))
        return self._wait_until(lambda: transactions.isdisjoint(self._query("older_transactions")))

    def _statements_once_free(self) -> list[str]:
        """Wait for other maintenance of the table, and return the remaining statements; none if that takes too long.

        A statement that waits for the table has a snapshot, for which a migration's concurrent build would wait.
        """
        if self._has_maintenance():
            self.on_notice("The index waits until another session has finished indexing or vacuuming the table.")
            if not self._wait_until(lambda: not self._has_maintenance()):
                return []
        return self.pending()

    def _has_maintenance(self) -> bool:
        return self._query("has_maintenance") == [(True,)]

    def _wait_until(self, condition: Callable[[], bool]) -> bool:
        """Return True once the condition holds, or False if the setup's patience has ended."""
        time_limit = Interval(math.inf if self.is_patient else LOCK_WAIT_S)
        time_limit.restart()
        while not condition():
            if time_limit.is_due():
                return False
            time.sleep(POLL_S)
        return True

    def _query(self, name: str) -> list[tuple[Any, ...]]:
        return self.database.query(statement(f"adopt/bridge/{name}"), {"schema": self.table[0], "table": self.table[1]})

    def _build(self, guard: Database) -> None:
        retries = MAX_ATTEMPTS - 1 if self.is_patient else 0
        for _ in range(retries):
            try:
                return self._run_pending(guard)
            except GaveWay as error:
                self.on_notice(f"{error}, and starts again")
        return self._run_pending(guard)

    def _run_pending(self, guard: Database) -> None:
        for sql in self._statements_once_free():
            self.on_notice(f"This waits for older transactions, but does not block writers: {sql}")
            try:
                self._execute(guard, sql, 0 if self.is_patient else LOCK_WAIT_S)
            except GaveWay:
                # The table cannot even be examined until that session's transaction has ended.
                self._wait_for_older_transactions()
                raise

    def _drop_invalid_indexes(self, guard: Database) -> None:
        # If this fails too, the statement stays pending, and the caller reports it.
        with suppress(RelayError):
            for sql in self._statements_once_free():
                if sql.startswith("drop "):
                    self._execute(guard, sql, LOCK_WAIT_S)

    def _execute(self, guard: Database, sql: str, lock_timeout_s: float) -> None:
        conn = self.database.connection()
        try:
            # Behind a pooler, a setting would leak to other clients, and the statement's backend is unknown.
            if self.database.pooled:
                conn.execute(sql.encode(conn.info.encoding), prepare=False)
                return
            conn.execute(statement("adopt/bridge/limit_waits"), {"timeout": f"{lock_timeout_s:g}s"})
            with _giving_way(conn, guard):
                conn.execute(sql.encode(conn.info.encoding), prepare=False)
        except psycopg.Error as error:
            raise translated(error, "owner") from error
        finally:
            self.database.close()


@contextmanager
def _giving_way(conn: Connection, observer: Database) -> Iterator[None]:
    """Cancel the statement that the block runs on `conn` once a session waits for its locks, and raise `GaveWay`."""
    params = {"pid": conn.info.backend_pid}
    has_ended = threading.Event()
    is_cancelled = threading.Event()

    def watch() -> None:
        while not has_ended.wait(POLL_S):
            with suppress(RelayError, psycopg.Error):
                if observer.query(statement("adopt/bridge/is_awaited"), params) == [(True,)]:
                    is_cancelled.set()
                    conn.cancel_safe()

    thread = threading.Thread(target=watch, name="index build", daemon=True)
    thread.start()
    try:
        yield
    except psycopg.errors.QueryCanceled as error:
        if is_cancelled.is_set():
            raise GaveWay from error
        raise
    except psycopg.errors.DeadlockDetected as error:
        raise GaveWay from error
    finally:
        has_ended.set()
        thread.join()


@contextmanager
def _only_setup(guard: Database, *, waits: bool) -> Iterator[bool]:
    """Yield whether no other setup starts a build. Closing `guard` releases the lock."""
    guard.connection()  # Connecting detects a pooler.
    if guard.pooled:
        yield from _pooled_turn(guard, waits=waits)
        return
    while True:
        # A session that waits for a lock holds a snapshot, for which the other setup's build would wait.
        ((has_lock,),) = guard.query(statement("adopt/bridge/try_lock"))
        if has_lock or not waits:
            break
        time.sleep(POLL_S)
    yield has_lock


def _pooled_turn(guard: Database, *, waits: bool) -> Iterator[bool]:
    """Yield once as `_only_setup` does, with a transaction's lock, because a pooler shares its sessions."""
    has_ended = False
    while not has_ended:
        try:
            with guard.transaction() as conn:
                # A prepared statement would hold a snapshot.
                ((has_lock, _),) = conn.execute(statement("adopt/bridge/try_pooled_lock"), prepare=False)
                if has_lock or not waits:
                    yield has_lock
                    has_ended = True
        except DatabaseUnavailable:
            if not has_ended:  # Otherwise the lock has merely expired.
                raise
        time.sleep(POLL_S)
