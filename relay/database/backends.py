"""Limits the number of PostgreSQL backends (server processes) that one relay process occupies.

A backend outlives its connection while it waits for a synchronous standby, is frozen, or has not noticed the loss. New
connections would pile up beside such backends until the server refuses the application too. So the successor of a lost
connection first checks on the backends that the process has left behind:

- A backend that waits for a standby is left alone. It gets no successor, which would wait too. Ending its wait would
  show its commit to other sessions before the standby has it.
- Any other backend is terminated. It gets a successor when it is gone, or at once if one of the `SPARES` is free.

Only the server knows whether a backend is there: after a failover, a connection to a frozen primary may never end.
"""

import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

import psycopg
from psycopg.errors import InsufficientPrivilege

from relay.basics.statements import statement
from relay.errors import DatabaseUnavailable
from relay.runtime.liveness import expect_progress_within

SPARES = 2
"""The number of lost backends that may coexist with their successors, so that a frozen backend stops no thread."""
CHECK_INTERVAL_S = 1.0
"""Seconds for which a check's refusals are reused, before the server is asked again."""


class Backend(NamedTuple):
    """The identity of a backend. Times are seconds since 1970, by the server's clock."""

    pid: int
    server_started: float
    seen_at: float
    """The start time of a transaction that this process ran in the backend."""
    is_pooled: bool
    """True behind a pooler, where the backend is ours only during that transaction."""


class Backends:
    """The backends of the lost connections of one process. Thread-safe."""

    def __init__(self) -> None:
        self._check_lock = threading.Lock()
        self._lost: dict[str, Backend] = {}
        """The lost backends that have no successor yet, by connection name."""
        self._replaced: set[Backend] = set()
        """The lost backends that have a successor. Each counts against `SPARES`."""
        self._awaits_standby: dict[Backend, bool] = {}
        """Maps each backend that the last check found to whether it was waiting for a standby."""
        self._checked_at = -math.inf

    def lose(self, name: str, backend: Backend) -> None:
        """Note that the connection `name` has ended, and that its backend may still be there."""
        self._lost[name] = backend

    def is_lost(self, name: str) -> bool:
        """Return whether the connection `name` has left a backend behind, and has no successor yet."""
        return name in self._lost

    def connect[C: psycopg.Connection[Any]](self, name: str, connect: Callable[[], C], timeout: float) -> C:
        """Call `connect` and return its result, if the connection `name` may have a new backend.

        Args:
            timeout: the longest wait for the check of another thread, in seconds.

        Raises:
            DatabaseUnavailable: the connection's previous backend has not ended.
        """
        if name in self._lost:
            with self._exclusive_check(timeout):
                if name in self._lost:
                    return self._replace(name, connect)
        return connect()

    def check_lost(self, name: str, conn: psycopg.Connection[Any], timeout: float) -> None:
        """Use `conn` to check the backend of the lost connection `name`. Raises as `connect` does."""
        with self._exclusive_check(timeout):
            if name in self._lost:
                self._check(conn)
            if (backend := self._lost.get(name)) is not None:
                raise DatabaseUnavailable(f"the backend {backend.pid} of a lost connection has not ended")

    @contextmanager
    def _exclusive_check(self, timeout: float) -> Iterator[None]:
        # One check at a time, because a check needs a backend too.
        expect_progress_within(timeout)
        if not self._check_lock.acquire(timeout=timeout):
            raise DatabaseUnavailable("the server did not answer another connection in time")
        try:
            yield
        finally:
            self._check_lock.release()

    def _replace[C: psycopg.Connection[Any]](self, name: str, connect: Callable[[], C]) -> C:
        backend = self._lost[name]
        if time.monotonic() < self._checked_at + CHECK_INTERVAL_S:
            self._refuse_successor(backend)
        conn = connect()
        try:
            self._check(conn)
            self._refuse_successor(backend)
        except BaseException:
            conn.close()
            raise
        if self._lost.pop(name, None):
            self._replaced.add(backend)
        return conn

    def _refuse_successor(self, backend: Backend) -> None:
        """Raise `DatabaseUnavailable` if, by the last check, this backend may have no successor yet."""
        if self._awaits_standby.get(backend):
            raise DatabaseUnavailable(f"a commit waits for a synchronous standby, in the backend {backend.pid}")
        if backend in self._awaits_standby and len(self._replaced) >= SPARES:
            raise DatabaseUnavailable(
                f"the backend {backend.pid} of a lost connection was terminated, and has not ended"
            )

    def _check(self, conn: psycopg.Connection[Any]) -> None:
        """Forget the backends that are not on this server, and terminate those that wait for no standby."""
        lost_backends = self._lost.copy()
        backends = [*lost_backends.values(), *self._replaced]
        columns = dict(zip(Backend._fields, map(list, zip(*backends, strict=True)), strict=True))
        live_backends: dict[Backend, bool] = {}
        # A role that may not see its sessions must still be able to reconnect.
        with suppress(InsufficientPrivilege), conn.transaction():
            conn.execute(statement("database/database/as_login_role"), prepare=False)
            rows = conn.execute(statement("database/database/lost_backends"), columns, prepare=False)
            live_backends = {backends[position - 1]: awaits_standby for position, awaits_standby in rows}
            if pids := [backend.pid for backend, awaits_standby in live_backends.items() if not awaits_standby]:
                conn.execute(statement("database/database/terminate"), {"pids": pids}, prepare=False)
        self._checked_at = time.monotonic()
        self._awaits_standby = live_backends
        self._replaced &= live_backends.keys()
        for name, backend in lost_backends.items():
            if backend not in live_backends:
                del self._lost[name]
