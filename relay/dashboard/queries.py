"""The dashboard's connection pools, and panels: the parts of a page, each of which survives a failed read."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from queue import Empty, LifoQueue
from typing import Any, Final, LiteralString

import psycopg
from psycopg.sql import Composed

from relay.basics.statements import statement
from relay.config.masking import mask_url
from relay.database.connection import Address, Database
from relay.database.decoding import text_of, time_of
from relay.database.failures import Role
from relay.database.schema import check_version
from relay.errors import DatabaseTooSlow, DatabaseUnavailable, RelayError
from relay.runtime.timers import Interval

Row = dict[str, Any]

CONNECTIONS: Final = 4
"""The maximum number of connections that one `Pool` opens, however many users there are."""
GRACE_S: Final = 1.0
"""Seconds that the client waits beyond the statement time-out before it gives up on a server that does not answer."""
STANDBY_LAG_WARNING_S: Final = 60.0
"""Pages warn if the standby has replayed no commit for this many seconds."""
_BYTEA = 17
_TIMESTAMPTZ = 1184


class BoundedDatabase(Database):
    """A connection whose statements time out after `seconds`. `needs` is the database role whose privileges it
    requires; with `relay_viewer`, its transactions are read-only."""

    def __init__(self, url: Callable[[], str], seconds: float, needs: Role) -> None:
        super().__init__(url, timeout=seconds + GRACE_S, name="relay dashboard", brief=True, needs=needs)
        self._bounds = {"milliseconds": str(max(round(seconds * 1000), 1)), "reads_only": needs == "relay_viewer"}

    @contextmanager
    def transaction(self) -> Iterator[psycopg.Connection[Any]]:
        with super().transaction() as conn:
            conn.execute(statement("dashboard/dashboard/begin"), self._bounds, prepare=True)
            yield conn

    def query(self, sql: LiteralString, params: dict[str, Any] | None = None) -> list[tuple[Any, ...]]:
        with self.transaction() as conn:
            cursor = _execute(conn, sql, params)
            return cursor.fetchall() if cursor.description else []

    def rows(self, sql: LiteralString | Composed, **params: Any) -> list[Row]:
        """Like `query`, but return rows as dicts by column name. Bytes become text, and times become `datetime`."""
        encoding = self.encoding
        readers: dict[int, Callable[[Any], Any]] = {_BYTEA: lambda raw: text_of(raw, encoding), _TIMESTAMPTZ: time_of}
        with self.transaction() as conn:
            cursor = _execute(conn, sql, params)
            columns = [(column.name, readers.get(column.type_code)) for column in cursor.description or ()]
            rows = cursor.fetchall()
        named_rows = []
        for row in rows:
            named_row = {}
            for (name, read), value in zip(columns, row, strict=True):
                named_row[name] = read(value) if read and value is not None else value
            named_rows.append(named_row)
        return named_rows


def _execute(
    conn: psycopg.Connection[Any], sql: LiteralString | Composed, params: dict[str, Any] | None
) -> psycopg.Cursor[Any]:
    # Statements with parameters are not prepared, because only a custom plan can drop the unused filters. Behind a
    # pooler, no statement is prepared.
    return conn.execute(sql, params, binary=True, prepare=not params)


class Pool:
    """Up to `CONNECTIONS` `BoundedDatabase` connections to one server, opened on demand. `seconds` limits both each
    statement and the wait for a free connection."""

    def __init__(self, url: Callable[[], str], seconds: float, needs: Role) -> None:
        self.address: Address | None = None
        """The database that was last connected to."""
        self._seconds = seconds
        self._connections = [BoundedDatabase(url, seconds, needs) for _ in range(CONNECTIONS)]
        self._free: LifoQueue[BoundedDatabase] = LifoQueue()
        self._version_checked: dict[BoundedDatabase, int] = {}
        for database in self._connections:
            self._free.put(database)

    @contextmanager
    def borrow(self) -> Iterator[BoundedDatabase]:
        """Lend a connection whose schema version has been checked. Raises as `Database.query` and `check_version`
        do."""
        try:
            database = self._free.get(timeout=self._seconds)
        except Empty:
            raise DatabaseTooSlow(f"all {CONNECTIONS} connections of the dashboard are busy") from None
        try:
            if _was_closed_by_server(database.connection()):
                database.close()
                database.connection()
            if self._version_checked.get(database) != database.connections:
                self.address = database.address()
                check_version(database)
                self._version_checked[database] = database.connections
            yield database
        finally:
            self._free.put(database)

    def close(self) -> None:
        for database in self._connections:
            database.close()


def _was_closed_by_server(conn: psycopg.Connection[Any]) -> bool:
    """Return whether the server closed an idle connection, as it does when it restarts. Sends nothing."""
    try:
        # The first read consumes the server's final error message. The second read detects the closed socket.
        conn.pgconn.consume_input()
        conn.pgconn.consume_input()
    except psycopg.Error:
        return True
    return False


@dataclass(frozen=True)
class Panel[T]:
    """The data for one part of a page: the `value` that was read, or the error text (`problem`) if the read failed. If
    both are set, the value is the last good one, from an earlier request."""

    value: T | None = None
    problem: str | None = None
    at: datetime | None = None
    """The time at which the value was read."""


def describe_problem(error: RelayError) -> str:
    """Return the error text that a page shows in place of a panel, without passwords."""
    text = mask_url(str(error))
    if isinstance(error, DatabaseTooSlow):
        return f"The database did not answer in time: {text}"
    return f"The database is unavailable: {text}" if isinstance(error, DatabaseUnavailable) else text


class PanelReader:
    """Reads the data for the parts (panels) of one page: from the standby if there is one and it is available, else
    from the primary. An unavailable server is tried only once in a request.

    Args:
        cache: the last good value of panels that have a name; all requests share it.
    """

    def __init__(self, primary: Pool, standby: Pool | None, cache: dict[str, Panel[Any]]) -> None:
        self._primary = primary
        self._standby = standby
        self._cache = cache
        self._unavailable: dict[Pool, RelayError] = {}
        self.from_standby = False

    @property
    def standby_problem(self) -> str | None:
        """The standby's error that made this request fall back to the primary, or None."""
        return describe_problem(self._unavailable[self._standby]) if self._standby in self._unavailable else None

    def standby_lag(self) -> float | None:
        """Return the seconds since the standby's last replayed commit, if this request read from the standby and they
        exceed `STANDBY_LAG_WARNING_S`; else None."""
        if not (self._standby and self.from_standby):
            return None
        sql = statement("dashboard/dashboard/standby_lag")
        try:
            seconds: float | None = self._read_from(self._standby, lambda database: database.query(sql)[0][0])
        except RelayError:
            return None
        return seconds if seconds and seconds > STANDBY_LAG_WARNING_S else None

    def panel[T](
        self, read: Callable[[BoundedDatabase], T], *, name: str | None = None, primary: bool = False
    ) -> Panel[T]:
        """Call `read` with a pooled connection, and return its result as a `Panel`. A `RelayError` is not raised, but
        becomes the panel's `problem`.

        Args:
            name: if given, the value is cached under this key, and returned with the problem when a later read fails.
            primary: True to read from the primary even if there is a standby, which may lack the data or lag.
        """
        try:
            panel = Panel(self._read(read, primary), at=datetime.now(UTC))
        except RelayError as error:
            return replace(self._cache.get(name or "", Panel()), problem=describe_problem(error))
        if name:
            self._cache[name] = panel
        return panel

    def _read[T](self, read: Callable[[BoundedDatabase], T], primary: bool) -> T:
        if self._standby and not primary:
            try:
                value = self._read_from(self._standby, read)
            except RelayError:
                # A statement that was too slow for the standby must not burden the primary.
                if self._standby not in self._unavailable:
                    raise
            else:
                self.from_standby = True
                return value
        return self._read_from(self._primary, read)

    def _read_from[T](self, pool: Pool, read: Callable[[BoundedDatabase], T]) -> T:
        if pool in self._unavailable:
            raise self._unavailable[pool]
        try:
            with pool.borrow() as database:
                return read(database)
        except DatabaseUnavailable as error:
            if not isinstance(error.__cause__, psycopg.errors.QueryCanceled):
                self._unavailable[pool] = error
            raise


class BackgroundValue[T]:
    """A value that is too expensive to read in a request. A thread refreshes it on demand, at most once in
    `seconds`."""

    def __init__(self, read: Callable[[], Panel[T]], seconds: float) -> None:
        self._read = read
        self._lock = threading.Lock()
        self._timer = Interval(seconds)
        self._panel: Panel[T] = Panel()

    def latest(self) -> Panel[T]:
        """Return the last panel read, or an empty one at first, and start a refresh if one is due. Never waits."""
        with self._lock:
            if self._timer.fire():
                threading.Thread(target=self._refresh, name="dashboard reading", daemon=True).start()
        return self._panel

    def _refresh(self) -> None:
        self._panel = self._read()
