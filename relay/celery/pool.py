"""A small pool of connections for statements outside the application's transactions.

Each connection belongs to a thread of the pool. So a caller can stop waiting for a frozen server, whatever the driver
is, and it does not matter whether the caller runs in an event loop. The thread works in a copy of the caller's context,
which the application's hooks may need.
"""

import os
import socket
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, ContextVar, copy_context
from time import monotonic
from typing import Any, Final

from relay.basics.statements import statement
from relay.celery.connections import PrivateConnection
from relay.celery.databases import Database
from relay.celery.failures import NoAnswer, Skipped, cause_of, unreachable
from relay.errors import UsageError
from relay.write.connections import SqlCall, run_sync

SIZE: Final = 4
"""The maximum number of connections from one process to one database."""
IDLE_S: Final = 2.0
"""The lifetime of an unused connection. DROP DATABASE, which ends a test run, waits 5 seconds for other sessions."""

_pools: Final[dict[tuple[int, object], Pool]] = {}
"""The pools by process id and database.

A forked child keeps its parent's pools, because garbage collection could close connections that the parent still uses.
"""
in_pool: Final = ContextVar("outbox_in_pool", default=False)
"""True in the pool's threads, and so in the application's hooks that they run."""


def pool_of(database: Database) -> Pool:
    # Detect a fork by the process id, because uWSGI does not run the hooks of `os.register_at_fork`.
    key = os.getpid(), database.identity
    return _pools.get(key) or _pools.setdefault(key, Pool())


class _Job:
    """One transaction, shared by the caller that waits for it and the thread that runs it."""

    def __init__(self, database: Database, steps: list[Callable[[Any], Any]], timeout_s: float, commits: bool) -> None:
        self.database = database
        self.steps = steps
        self.timeout_s = timeout_s
        self.commits = commits
        self.context = copy_context()
        self.deadline = monotonic() + timeout_s
        self.done = threading.Event()
        self.results: list[Any] = []
        self.error: BaseException | None = None
        self.thread_conn: _ThreadConnection | None = None
        self.abandoned = self.began_steps = self.committing = False

    def extend_deadline(self, seconds: float) -> None:
        """Give the next step this much time, unless the caller has given up."""
        self.deadline = monotonic() + seconds
        if self.abandoned:
            raise NoAnswer


class _ThreadConnection:
    """The connection of one thread."""

    def __init__(self) -> None:
        self._connection: PrivateConnection | None = None
        self._socket: socket.socket | None = None
        self._context = Context()
        """The context of the last job. The application's hooks run in this context when the connection closes."""

    def run(self, job: _Job) -> None:
        self._context = job.context
        job.context.run(self._run, job)

    def close(self) -> None:
        self._context.run(self._close)

    def interrupt(self) -> None:
        """Wake the thread if it waits for the server."""
        if (sock := self._socket) is not None:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)

    def _run(self, job: _Job) -> None:
        in_pool.set(True)
        was_open = self._connection is not None
        job.error = None
        try:
            self._transact(job)
        except BaseException as error:  # noqa: BLE001 - the caller gets it, and a hook may raise anything
            job.error = error
        is_outage = job.error is not None and cause_of(job.error) == "unavailable"
        # Without a socket, the connection is borrowed, or it has failed to open.
        if not self._release() or is_outage or self._socket is None:
            self._close()
        # The server may have restarted or become a standby, so retry on a new connection to the current primary.
        if is_outage and was_open and not (job.committing or job.abandoned):
            self._run(job)

    def _transact(self, job: _Job) -> None:
        # The time limit of libpq applies to each host in a list.
        job.extend_deadline(job.timeout_s * job.database.hosts)
        connection = self._connection = self._connection or job.database.connection()
        descriptor = connection.acquire(job.timeout_s)
        # Never interrupt a borrowed connection, because its pool might not get a broken connection back. The server's
        # own timeout ends the wait instead.
        self._duplicate_socket(None if connection.is_borrowed else descriptor)
        job.extend_deadline(job.timeout_s)
        # In a transaction, a statement that the caller has given up on cannot take effect later.
        connection.begin()
        limits = SqlCall(statement("celery/celery/limits"), {"ms": str(round(job.timeout_s * 3000))}, returns_rows=True)
        run_sync(connection.conn, [limits], require_transaction=False)
        job.results = []
        job.began_steps = True
        for step in job.steps:
            job.extend_deadline(job.timeout_s)
            job.results.append(step(connection.conn))
        if job.commits:
            job.extend_deadline(job.timeout_s * 3)  # Giving up on a slow commit would send its tasks twice.
            job.committing = True
            connection.commit()

    def _duplicate_socket(self, descriptor: int | None) -> None:
        """Keep a copy of the connection's socket for `interrupt`."""
        old_socket = self._socket
        self._socket = None if descriptor is None else socket.socket(fileno=socket.dup(descriptor))
        if old_socket is not None:
            old_socket.close()

    def _release(self) -> bool:
        """End the transaction, and return whether the connection can be used again."""
        with suppress(Exception):
            if self._connection:
                self._connection.release()
            return True
        return False

    def _close(self) -> None:
        connection, self._connection = self._connection, None
        self._duplicate_socket(None)
        with suppress(Exception):
            if connection:
                connection.close()


class Pool:
    """This process's connections to one database. The pool also remembers the database's last failure."""

    def __init__(self) -> None:
        self._pid = os.getpid()
        self._changed = threading.Condition()
        self._jobs: deque[_Job] = deque()
        self._thread_conns: set[_ThreadConnection] = set()
        self._busy = 0
        self._failure = ""
        self._retry_at = self._committed_at = 0.0

    def run(
        self,
        database: Database,
        steps: list[Callable[[Any], Any]],
        timeout_s: float,
        *,
        force: bool,
        commit: bool = True,
    ) -> list[Any]:
        """Call each step with a connection, all in one transaction, and return their results.

        Args:
            force: try even if the database failed a moment ago. A failure of a forced call is not remembered, because
                it may come from a lock or a privilege that ordinary tasks do not need.
            commit: False rolls the transaction back.

        Raises:
            Unreachable: the transaction failed, or the answer to its commit is missing.
        """
        if in_pool.get():  # A write from a connection hook would run that hook again, without end.
            raise unreachable(UsageError("a hook of the database connection sends a task"), may_quote_task=False)
        started_at = monotonic()
        with self._changed:
            if self._failure and not force:
                if started_at < self._retry_at:
                    raise Skipped(self._failure)
                self._retry_at = started_at + timeout_s  # Only this caller probes the database meanwhile.
        job = _Job(database, steps, timeout_s, commit)
        if (error := self._wait_for(job)) is None:
            self._committed_at = monotonic()
            self._failure = ""
            return job.results
        failure = unreachable(error, may_quote_task=job.began_steps)
        if not force and failure.cause == "unavailable":
            now = monotonic()
            pause_s = min(max(1, 10 * (now - started_at)), 30)
            # Another thread must not see the failure without its retry time.
            self._failure, self._retry_at = str(failure), now + pause_s
        elif not force:
            self._retry_at = started_at
        raise failure

    def _wait_for(self, job: _Job) -> BaseException | None:
        try:
            with self._changed:
                self._jobs.append(job)
                self._changed.notify()
                if len(self._thread_conns) < min(SIZE, self._busy + len(self._jobs)):
                    self._start_thread(job.database)
                if not self._thread_conns:
                    return RuntimeError("no thread can be started")
            while not job.done.wait(max(0, job.deadline - monotonic())):
                if job.thread_conn is None:  # The job is still queued. While other jobs commit, there is no outage.
                    job.deadline = max(job.deadline, self._committed_at + job.timeout_s)
                if monotonic() >= job.deadline:
                    return NoAnswer()
            return job.error
        finally:  # A signal can also end the wait, for example at a task's soft time limit.
            with self._changed:
                job.abandoned = True
                if job.thread_conn:
                    job.thread_conn.interrupt()
                elif job in self._jobs:
                    self._jobs.remove(job)

    def _start_thread(self, database: Database) -> None:
        thread_conn = _ThreadConnection()
        thread = threading.Thread(
            target=database.host, args=[lambda: self._serve(thread_conn)], name="outbox", daemon=True
        )
        with suppress(RuntimeError):  # Python starts no thread while it exits.
            thread.start()
            self._thread_conns.add(thread_conn)

    def _serve(self, thread_conn: _ThreadConnection) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._jobs, IDLE_S)
                if os.getpid() != self._pid:  # With gevent, a thread lives on in a forked child.
                    return
                if not self._jobs:
                    self._thread_conns.discard(thread_conn)
                    break
                job = self._jobs.popleft()
                job.thread_conn = thread_conn
                self._busy += 1
            thread_conn.run(job)
            with self._changed:
                job.thread_conn = None
                self._busy -= 1
            job.done.set()
        thread_conn.close()
