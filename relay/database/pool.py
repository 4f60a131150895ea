"""The connections that the threads of one process share.

A worker reuses its last connection, so with few workers each has its own. If that connection is busy, the worker takes
another, unless its own failed statement may still commit there. Each maintenance thread has a dedicated connection, so
that no sink can delay it. A thread with few statements, such as the heartbeat, is a *guest* on another thread's
connection, its *host*. A guest opens its dedicated connection only if the host stays busy.

If the server refuses further connections, every thread borrows an open connection, so a process that could claim a
message can also renew its lease. A borrowed connection keeps its own statement timeout on the server. Nothing is
delivered if there is none to borrow, or if an adoption, which cannot borrow, has none. The process then *needs room*:
the pool keeps only one connection, and the listener gives up its own.

`psycopg_pool` does not fit: it connects in threads of its own, which hides the cause of a failure from the worker, and
bypasses `backends.py`.
"""

import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final, LiteralString

import psycopg

from relay.database.connection import Connection, Database
from relay.errors import ConnectionRefused, DatabaseUnavailable
from relay.runtime.liveness import expect_progress_within
from relay.runtime.log import log
from relay.runtime.timers import Interval

RESERVED: Final = 2
"""The number of connections reserved for sinks that hold none, so that a hanging sink cannot starve the others."""
BORROW_S: Final = 5.0
"""Seconds after the server refuses a connection during which threads borrow connections instead of opening more."""
PATIENCE_S: Final = 0.1
"""The seconds for which a guest and its host wait for each other, before they take another connection."""
LOG_INTERVAL_S: Final = 60.0


@dataclass(slots=True, eq=False)
class _Request:
    user: PooledDatabase
    granted: threading.Event = field(default_factory=threading.Event)
    database: Database | None = None
    waits_for_preferred: bool = True


class Pool:
    """Up to `size` shared connections for sinks, plus the dedicated connections of other threads. Users wait in the
    order of their arrival.

    Args:
        new: returns a new, unopened connection.
    """

    def __init__(self, new: Callable[[], Database], size: int) -> None:
        self.size = size
        """The limit on shared connections. It may be raised at any time."""
        self._create_database = new
        self._lock = threading.Lock()
        self._shared: set[Database] = set()
        self._owned: set[Database] = set()
        self._idle: dict[Database, PooledDatabase | None] = {}
        """Maps each free connection to its last user, or to None after that user's `close`.

        The least recently used connection comes first.
        """
        self._busy = 0
        """The number of connections that sinks are using."""
        self._busy_by_sink: Counter[str] = Counter()
        self._waiting: list[_Request] = []
        self._refused_at = -math.inf
        self._is_locked_out = False
        """True from a refusal that left no connection to borrow, until one is open."""
        self._refused_outsiders: set[Database] = set()
        self._log_timer = Interval(LOG_INTERVAL_S)

    def add_owned(self, database: Database) -> None:
        with self._lock:
            self._owned.add(database)
            self._idle[database] = None

    def take(self, user: PooledDatabase) -> Database:
        """Return a connection for this user alone. Raises `DatabaseUnavailable` if none becomes free in time."""
        with self._lock:
            if (database := self._take(user, waits_for_preferred=True)) is not None:
                return database
            request = _Request(user)
            self._waiting.append(request)
        expect_progress_within(user.timeout)
        if user.own is not None and not request.granted.wait(min(PATIENCE_S, user.timeout / 4)):
            with self._lock:
                request.waits_for_preferred = False
                self._grant()
        request.granted.wait(user.timeout)
        with self._lock:
            if request.database is not None:
                return request.database
            self._waiting.remove(request)
            limit = "the server allows no further one" if self._must_borrow() else "database.pool_size"
        raise DatabaseUnavailable(f"no connection became free within {user.timeout:g} s ({limit})")

    def release(self, user: PooledDatabase, database: Database) -> None:
        with self._lock:
            self._idle[database] = user
            self._adjust_busy_count(user, -1)
            if database.is_open and self._is_locked_out:
                self._is_locked_out = False
                # The refusals may have come from an outage, and an adoption can take long to try again. At a limit of
                # connections, they will recur.
                self._refused_at = -math.inf
                self._refused_outsiders.clear()
            self._make_room()
            self._grant()

    def _grant(self) -> None:
        for request in self._waiting[:]:
            if (database := self._take(request.user, waits_for_preferred=request.waits_for_preferred)) is not None:
                self._waiting.remove(request)
                request.database = database
                request.granted.set()

    @property
    def needs_room(self) -> bool:
        """True while delivery waits for a connection that the server has refused. Any thread may read this."""
        return self._is_locked_out or bool(self._refused_outsiders)

    def note_attempt(self, outsider: Database, was_refused: bool) -> None:
        """Record an attempt to open a connection that delivery needs, and that is not in the pool."""
        with self._lock:
            if was_refused:
                self._refused_outsiders.add(outsider)
            else:
                self._refused_outsiders.discard(outsider)
            self._make_room()

    def _make_room(self) -> None:
        if not self._refused_outsiders:
            return
        open_connections = [connection for connection in (*self._shared, *self._owned) if connection.is_open]
        # Keep the longest timeout, because a short one suits no worker.
        open_connections.sort(key=lambda connection: connection.timeout)
        for connection in open_connections[:-1]:
            if connection in self._idle:
                connection.close()

    def note_refusal(self) -> bool:
        """Record that the server has refused a connection. Return whether an open connection can be borrowed."""
        with self._lock:
            self._refused_at = time.monotonic()
            can_borrow = self._must_borrow()
            self._is_locked_out = not can_borrow
        return can_borrow

    def log_scarcity(self, refusal: str) -> None:
        with self._lock:
            should_log = self._log_timer.fire()
        if should_log:
            log.warning("threads take turns on the open connections", code="connections_scarce", reason=refusal)

    def close_last(self, user: PooledDatabase) -> None:
        """Close the free connections that this user was the last to use, unless others have to borrow them."""
        with self._lock:
            for database in [
                connection
                for connection, last_user in self._idle.items()
                if last_user is user and connection is not user.host
            ]:
                if not self._must_borrow():
                    database.close()
                self._idle[database] = None

    def _must_borrow(self) -> bool:
        is_full = bool(self._refused_outsiders) or time.monotonic() < self._refused_at + BORROW_S
        return is_full and any(connection.is_open for connection in (*self._shared, *self._owned))

    def _take(self, user: PooledDatabase, *, waits_for_preferred: bool) -> Database | None:
        if user.own is None and self._busy >= self.size - (RESERVED if self._busy_by_sink[user.sink] else 0):
            return None
        # On another connection, the user could overtake its own failed statement. For example, it could try to release
        # a claim before that claim commits.
        database = (
            user.lost
            or self._host_of(user, waits_for_preferred=waits_for_preferred)
            or user.own
            or self._shared_for(user)
        )
        if database not in self._idle and (waits_for_preferred or database is user.lost):
            return None
        if database not in self._idle or (not database.is_open and self._must_borrow()):
            # Prefer the longest timeout. Connections with a short timeout suit no worker, and are left for the
            # heartbeat.
            database = max(
                (connection for connection in self._idle if connection.is_open),
                key=lambda connection: connection.timeout,
                default=None,
            )
        if database is not None:
            del self._idle[database]
            self._adjust_busy_count(user, 1)
        return database

    def _host_of(self, user: PooledDatabase, *, waits_for_preferred: bool) -> Database | None:
        host = user.host
        dedicated_connection = user.own
        if host is None or dedicated_connection is None or not host.is_open:
            return None
        if host not in self._idle:
            return host if waits_for_preferred and not dedicated_connection.is_open else None
        if dedicated_connection in self._idle and not self._must_borrow():
            dedicated_connection.close()
        return host

    def _shared_for(self, user: PooledDatabase) -> Database | None:
        if user.last in self._idle and user.last in self._shared:
            return user.last
        idle_connections = [connection for connection in self._idle if connection in self._shared]
        for connection in idle_connections:
            if self._idle[connection] is None:
                return connection
        if len(self._shared) >= self.size:
            return next(iter(idle_connections), None)
        database = self._create_database()
        self._shared.add(database)
        self._idle[database] = None
        return database

    def _adjust_busy_count(self, user: PooledDatabase, change: int) -> None:
        if user.own is None:
            self._busy += change
            self._busy_by_sink[user.sink] += change


class PooledDatabase(Database):
    """One thread's use of a pool. It has a connection only during a statement, a transaction or `pinned`.

    Args:
        sink: the name of the sink that the thread works for.
        name: the session's `application_name` while this thread uses it.
        own: the dedicated connection of a thread that works for no sink. Other threads may only borrow it.
    """

    def __init__(self, pool: Pool, sink: str, name: str, timeout: float, own: Database | None = None) -> None:
        super().__init__("", timeout=timeout, name=name)
        self.sink = sink
        self.own = own
        self.host: Database | None = None
        """For a guest, the connection that it prefers to its own."""
        self.last: Database | None = None
        """The connection that this user holds, or held last."""
        self._has_failed = False
        self._refusal: str | None = None
        """The server's error, if this user has had to borrow the connection that it holds."""
        self._pool = pool
        self._pinned: Database | None = None
        self._connect_counts: dict[Database, int] = {}
        """The value of `Database.connections` for each connection, as of this user's last use."""
        if own is not None:
            pool.add_owned(own)

    @property
    def lost(self) -> Database | None:
        """This user's last connection, if a failed statement may still commit there; otherwise None."""
        return self.last if self._has_failed and self.last is not None and self.last.has_lost_backend else None

    @contextmanager
    def pinned(self) -> Iterator[Database]:
        if self._pinned is not None:
            yield self._pinned
            return
        self._pinned = database = self._take_open()
        try:
            yield database
            # Only a borrowed connection that works tells a limit of connections from an outage.
            if self._refusal:
                self._pool.log_scarcity(self._refusal)
        finally:
            self._has_failed = database.has_lost_backend
            self._pinned = None
            self._pool.release(self, database)

    def _take_open(self) -> Database:
        self._refusal = None
        while True:
            database = self._pool.take(self)
            try:
                self._prepare(database)
            except BaseException as error:
                self._has_failed = self._has_failed or database.has_lost_backend
                self._pool.release(self, database)
                if not (isinstance(error, ConnectionRefused) and self._pool.note_refusal()):
                    raise
                self._refusal = str(error)
            else:
                return database

    def _prepare(self, database: Database) -> None:
        lost_connection = self.lost
        if lost_connection is not None and lost_connection is not database:
            database.check_lost(lost_connection)
        self.last = database
        if database is self.own:
            database.set_timeout(self.timeout)
        # Renaming the host would cost an idle relay two extra statements for each statement of a guest.
        if database is not self.host:
            database.rename(self._name)
        self._connect_counted(database).deadline_s = min(self.timeout, database.timeout)

    def _connect_counted(self, database: Database) -> Connection:
        """Return the connection. Count it in `connections` if this user has not had it yet, as after a reconnect."""
        conn = database.connection()
        is_new_to_user = self._connect_counts.get(database) != database.connections
        if is_new_to_user:
            self._connect_counts[database] = database.connections
            self.connections += 1
        return conn

    def query(self, sql: LiteralString, params: dict[str, Any] | None = None) -> list[tuple[Any, ...]]:
        with self.pinned() as database:
            return database.query(sql, params)

    def run(self, sql: LiteralString, params: dict[str, Any] | None = None) -> int:
        with self.pinned() as database:
            return database.run(sql, params)

    @contextmanager
    def transaction(self) -> Iterator[psycopg.Connection[Any]]:
        with self.pinned() as database, database.transaction() as conn:
            yield conn

    def connection(self) -> Connection:
        """Connect, and count a connection that is new to this user. The result is valid only inside `pinned`."""
        with self.pinned() as database:
            return self._connect_counted(database)

    def set_timeout(self, seconds: float) -> None:
        # The dedicated connection may be lent out now, so `_prepare` applies the timeout at the next statement.
        self.timeout = seconds

    def close(self) -> None:
        if self._pinned is not None:
            self._pinned.close()
        self._pool.close_last(self)
