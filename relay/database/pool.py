"""The connections that the workers of one process share.

A worker takes the connection that it had last, so with few workers each has its own. If that one is busy, the worker
takes another, unless the busy one has lost its backend.

`psycopg_pool` does not fit: it connects in threads of its own, which hides the cause of a failure from the worker, and
bypasses `backends.py`.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final, LiteralString

import psycopg

from relay.database.connection import Connection, Database
from relay.errors import DatabaseUnavailable
from relay.liveness import expect_progress_within

RESERVED: Final = 2
"""The connections that only a sink without one may take, so that a sink whose statements hang leaves some to others."""


@dataclass(slots=True, eq=False)
class _Request:
    user: PooledDatabase
    granted: threading.Event = field(default_factory=threading.Event)
    database: Database | None = None


class Pool:
    """Up to `size` connections, for which users wait in the order of their arrival. Thread-safe.

    Args:
        new: returns a further connection, unopened.
    """

    def __init__(self, new: Callable[[], Database], size: int) -> None:
        self.size = size
        """It may be raised at any time."""
        self._new = new
        self._lock = threading.Lock()
        self._idle: dict[Database, PooledDatabase | None] = {}
        """The free connections, the least recently used first, each with its last user unless that has closed it."""
        self._busy = 0
        self._busy_by_sink: Counter[str] = Counter()
        self._waiting: list[_Request] = []

    def take(self, user: PooledDatabase) -> Database:
        """Return a connection for this user alone. Raises `DatabaseUnavailable` if none becomes free in time."""
        with self._lock:
            if self._may_take(user):
                return self._take(user)
            self._waiting.append(request := _Request(user))
        expect_progress_within(user.timeout)
        request.granted.wait(user.timeout)
        with self._lock:
            if request.database is not None:
                return request.database
            self._waiting.remove(request)
        raise DatabaseUnavailable(f"no connection became free within {user.timeout:g} s (database.pool_size)")

    def give_back(self, user: PooledDatabase, database: Database) -> None:
        with self._lock:
            self._idle[database] = user
            self._busy -= 1
            self._busy_by_sink[user.sink] -= 1
            for request in self._waiting[:]:
                if self._may_take(request.user):
                    self._waiting.remove(request)
                    request.database = self._take(request.user)
                    request.granted.set()

    def close_last(self, user: PooledDatabase) -> None:
        """Close the free connections that this user was the last to use."""
        with self._lock:
            for database in [one for one, last in self._idle.items() if last is user]:
                database.close()
                self._idle[database] = None

    def _may_take(self, user: PooledDatabase) -> bool:
        # On another connection, the user would overtake its own lost statement, such as a claim that it must release.
        if user.last is not None and user.last not in self._idle and user.last.has_lost_backend:
            return False
        return self._busy < self.size - (RESERVED if self._busy_by_sink[user.sink] else 0)

    def _take(self, user: PooledDatabase) -> Database:
        database, made = user.last, self._busy + len(self._idle)
        if database not in self._idle:
            unused = next((one for one, last in self._idle.items() if last is None), None)
            database = unused or (self._new() if made < self.size else next(iter(self._idle)))
        self._idle.pop(database, None)
        self._busy += 1
        self._busy_by_sink[user.sink] += 1
        return database


class PooledDatabase(Database):
    """One thread's use of a pool. It has a connection only during a statement, a transaction or `held`.

    Args:
        sink: the sink that it works for.
        name: the `application_name` of the session meanwhile.
    """

    def __init__(self, pool: Pool, sink: str, name: str, timeout: float) -> None:
        super().__init__("", timeout=timeout, name=name)
        self.sink = sink
        self.last: Database | None = None
        """The connection that it has, or had last."""
        self._pool = pool
        self._held: Database | None = None
        self._seen: dict[Database, int] = {}
        """The count `connections` of each connection, when this user last had it."""

    @contextmanager
    def held(self) -> Iterator[Database]:
        if self._held is not None:
            yield self._held
            return
        self._held = self.last = database = self._pool.take(self)
        try:
            database.rename(self._name)
            yield database
        finally:
            self._held = None
            self._pool.give_back(self, database)

    def query(self, sql: LiteralString, params: dict[str, Any] | None = None) -> list[tuple[Any, ...]]:
        with self.held() as database:
            return database.query(sql, params)

    def run(self, sql: LiteralString, params: dict[str, Any] | None = None) -> int:
        with self.held() as database:
            return database.run(sql, params)

    @contextmanager
    def transaction(self) -> Iterator[psycopg.Connection[Any]]:
        with self.held() as database, database.transaction() as conn:
            yield conn

    def connection(self) -> Connection:
        """Connect, and count a connection that is new to this user. The result is valid only inside `held`."""
        with self.held() as database:
            conn = database.connection()
            if self._seen.get(database) != database.connections:
                self._seen[database] = database.connections
                self.connections += 1
            return conn

    def close(self) -> None:
        if self._held is not None:
            self._held.close()
        self._pool.close_last(self)
