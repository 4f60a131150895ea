"""A small pool of connections for statements outside the application's transactions.

Each connection belongs to a thread of the pool. So a caller can stop waiting for a frozen server, whatever the driver
is, and it does not matter whether the caller runs in an event loop.
"""

from __future__ import annotations

import os
import socket
import threading
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, suppress
from time import monotonic
from typing import Any, Final

from relay.celery.databases import Database, is_database_error, sqlstate_of
from relay.errors import DatabaseUnavailable
from relay.statements import statement

SIZE: Final = 4
"""The most connections of one process to one database."""
IDLE_S: Final = 2.0
"""The lifetime of an unused connection. DROP DATABASE, which ends a test run, waits 5 seconds for other sessions."""

_pools: Final[dict[tuple[int, object], Pool]] = {}
"""The pools by process id. A forked child keeps its parent's pools, because a driver may close what is collected."""


class Unreachable(DatabaseUnavailable):
    """The database did not take a statement outside any transaction of the application."""


class Skipped(Unreachable):
    """The database was not asked, because it has failed a moment ago."""


def pool_of(database: Database) -> Pool:
    # Not `os.register_at_fork`, whose hooks uWSGI does not run.
    key = os.getpid(), database.identity
    return _pools.get(key) or _pools.setdefault(key, Pool())


class _Job:
    """One transaction, shared by the caller that waits for it and the thread that runs it."""

    def __init__(self, database: Database, steps: list[Callable[[Any], Any]], timeout_s: float) -> None:
        self.database, self.steps, self.timeout_s = database, steps, timeout_s
        self.deadline = monotonic() + timeout_s
        self.done = threading.Event()
        self.results: list[Any] = []
        self.error: Exception | None = None
        self.link: _Link | None = None
        self.abandoned = self.committing = False

    def allow(self, seconds: float) -> None:
        """Give the next step this much time, unless the caller has given up."""
        self.deadline = monotonic() + seconds
        if self.abandoned:
            raise TimeoutError


class _Link:
    """The connection of one thread."""

    def __init__(self) -> None:
        self._database: Database
        self._conn: Any = None
        self._is_borrowed = False
        self._socket: socket.socket | None = None
        self._closing = ExitStack()

    def run(self, job: _Job) -> None:
        was_open = self._conn is not None
        try:
            self._transact(job)
        except Exception as error:  # noqa: BLE001 - the caller gets it
            self._roll_back()
            self.close()
            # The server may have restarted, or become a standby. Only a new connection finds its successor.
            if was_open and not (job.committing or job.abandoned):
                self.run(job)
            else:
                job.error = error
        if self._is_borrowed:
            self.close()

    def _transact(self, job: _Job) -> None:
        database = job.database
        if self._conn is None:
            # The time limit of libpq applies to each host in a list.
            job.allow(job.timeout_s * database.hosts)
            self._database = database
            self._conn, descriptor, self._is_borrowed = database.connect(job.timeout_s, self._closing)
            self._socket = self._closing.enter_context(socket.socket(fileno=socket.dup(descriptor)))
        job.allow(job.timeout_s)
        # Without autocommit, a statement that the caller has given up on cannot take effect later.
        database.run_script(self._conn, statement("celery/begin").format(timeout_ms=round(job.timeout_s * 3000)))
        job.results = []
        for step in job.steps:
            job.allow(job.timeout_s)
            job.results.append(step(self._conn))
        job.allow(job.timeout_s * 3)  # Giving up on a slow commit would send its tasks twice.
        job.committing = True
        database.run_script(self._conn, statement("celery/commit"))

    def interrupt(self) -> None:
        """Wake the thread if it waits for the server."""
        # A pool may never get a broken connection back. The server's own time limit ends the wait for a borrowed one.
        if (own := self._socket) is not None and not self._is_borrowed:
            with suppress(OSError):
                own.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._conn = self._socket = None
        with suppress(Exception):
            self._closing.close()

    def _roll_back(self) -> None:
        if self._conn is not None and self._is_borrowed:
            with suppress(Exception):
                self._database.run_script(self._conn, statement("celery/rollback"))


class Pool:
    """The connections of this process to one database, and its memory of that database's last failure."""

    def __init__(self) -> None:
        self._pid = os.getpid()
        self._changed = threading.Condition()
        self._jobs: deque[_Job] = deque()
        self._links: set[_Link] = set()
        self._busy = 0
        self._failure = ""
        self._retry_at = self._committed_at = 0.0

    def run(
        self, database: Database, steps: list[Callable[[Any], Any]], timeout_s: float, *, insist: bool
    ) -> list[Any]:
        """Call each step with a connection, all in one transaction, and return their results.

        Args:
            insist: try even if the database has failed a moment ago. This failure is not remembered either: it may
                come from a lock or a privilege that plain tasks do not need.

        Raises:
            Unreachable: the transaction failed, or the answer to its commit is missing.
        """
        began = monotonic()
        with self._changed:
            if self._failure and not insist:
                if began < self._retry_at:
                    raise Skipped(self._failure)
                self._retry_at = began + timeout_s  # One caller finds out for all.
        job = _Job(database, steps, timeout_s)
        if (error := self._wait_for(job)) is None:
            self._failure, self._committed_at = "", monotonic()
            return job.results
        # The error's text may quote the task's arguments.
        state = sqlstate_of(error)
        failure = f"the database is unavailable ({type(error).__name__}{f', SQLSTATE {state}' if state else ''})"
        if insist:
            raise Unreachable(failure) from error
        # These classes of SQLSTATE blame the values in one statement.
        if is_database_error(error) and not state.startswith(("22", "23", "54", "P0")):
            now = monotonic()
            self._failure, self._retry_at = failure, now + min(max(1, 10 * (now - began)), 30)
        elif self._failure:
            self._retry_at = began
        raise Unreachable(failure) from error

    def _wait_for(self, job: _Job) -> Exception | None:
        try:
            with self._changed:
                self._jobs.append(job)
                self._changed.notify()
                if len(self._links) < min(SIZE, self._busy + len(self._jobs)):
                    self._start_thread(job.database)
                if not self._links:
                    return RuntimeError("no thread can be started")
            while not job.done.wait(max(0, job.deadline - monotonic())):
                if job.link is None:  # A queue that moves is no outage.
                    job.deadline = max(job.deadline, self._committed_at + job.timeout_s)
                if monotonic() >= job.deadline:
                    return TimeoutError()
            return job.error
        finally:  # A signal can end the wait too, as that of a task's soft time limit does.
            with self._changed:
                job.abandoned = True
                if job.link:
                    job.link.interrupt()
                elif job in self._jobs:
                    self._jobs.remove(job)

    def _start_thread(self, database: Database) -> None:
        link = _Link()
        thread = threading.Thread(target=database.host, args=[lambda: self._serve(link)], name="outbox", daemon=True)
        with suppress(RuntimeError):  # Python starts no thread while it exits.
            thread.start()
            self._links.add(link)

    def _serve(self, link: _Link) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._jobs, IDLE_S)
                if os.getpid() != self._pid:  # With gevent, a thread lives on in a forked child.
                    return
                if not self._jobs:
                    self._links.discard(link)
                    break
                job = self._jobs.popleft()
                job.link = link
                self._busy += 1
            link.run(job)
            with self._changed:
                job.link = None
                self._busy -= 1
            job.done.set()
        link.close()
