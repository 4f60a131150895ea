"""A connection to PostgreSQL that reconnects after any loss.

It connects at its first use, and discards a connection that has failed. Each statement has a client-side deadline,
because a server behind a firewall may never answer. Errors are raised as `DatabaseUnavailable` if they are transient,
and as `ActionRequired` if an operator has to act. `backends.py` decides when a lost connection may be replaced.

It never repeats a statement: only the caller knows whether that is safe.
"""

import re
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from typing import Any, LiteralString, NamedTuple

import psycopg
from psycopg import errors as pg
from psycopg.types.numeric import Int8BinaryLoader
from psycopg.types.string import ByteaBinaryLoader

from relay.basics.statements import statement
from relay.database.backends import Backend, Backends
from relay.database.failures import Role, TooLate, not_connected, translated
from relay.database.session import codec_of, conninfo, replace_unencodable_characters
from relay.errors import ConnectionRefused
from relay.runtime.liveness import expect_progress_within

EPOCH_2000_US = 946_684_800_000_000
"""The microseconds from 1970 to 2000, the epoch of PostgreSQL's binary timestamps."""

STATEMENT_SHARE = 0.9
"""The server's `statement_timeout` as a fraction of the client's deadline, so that no statement outlives its caller."""

STANDBY_WAIT = "SyncRepWaitForLSN"
"""The server's function that warns if a commit's wait for a standby is cancelled. Unlike the warning's text, its name
is the same in every language.
"""


class Connection(psycopg.Connection[Any]):
    """A psycopg connection with a deadline on every wait for the server."""

    deadline_s: float = 30.0
    backend: Backend | None = None
    """The server process of this connection. Behind a pooler, it is set only during a transaction."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        # The handler must not refer to the connection, because only the garbage collector could free that cycle.
        self._notice_sources = notice_sources = set[str | None]()
        self.add_notice_handler(lambda notice: notice_sources.add(notice.source_function))

    def wait(self, gen: Any, *args: Any, **kwargs: Any) -> Any:
        expect_progress_within(self.deadline_s)
        try:
            result = super().wait(_with_deadline(gen, time.monotonic() + self.deadline_s), *args, **kwargs)
        except TooLate:
            # The connection is unusable now, even for a rollback.
            self.close()
            raise
        if STANDBY_WAIT in self._notice_sources:
            # The server reports such a commit as a success.
            self._notice_sources.clear()
            raise psycopg.OperationalError("committed on the primary, but the wait for its standby was cancelled")
        return result

    def begin(self, *, pooled: bool) -> None:
        """Apply the relay's settings and time-outs to the session or, behind a pooler, to the current transaction."""
        settings = {"local": pooled, "timeout": f"{round(self.deadline_s * STATEMENT_SHARE * 1000)}ms"}
        ((pid, server_started, now, *_),) = self.execute(
            statement("database/database/begin"), settings, binary=True, prepare=False
        )
        self.backend = Backend(pid, server_started, now, pooled)


def _with_deadline(gen: Generator[Any, Any, Any], deadline: float) -> Generator[Any, Any, Any]:
    try:
        wait_event = next(gen)
        while True:
            ready = yield wait_event
            if not ready and time.monotonic() > deadline:
                gen.close()
                raise TooLate("the server did not answer in time")
            wait_event = gen.send(ready)
    except StopIteration as stop:
        return stop.value


class Address(NamedTuple):
    """A database and its server. The fields are keys of `relay status --json`."""

    name: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.name} on {self.host}:{self.port}"


class Database:
    """One connection, used by one thread.

    Args:
        url: the connection string, or a function that returns it for each new connection: a password may have been
            rotated.
        timeout: seconds that connecting or one statement may take.
        name: the session's `application_name`.
        pooled: True if `url` is known to lead through a pooler in transaction mode, which takes neither prepared
            statements nor startup options. Otherwise a pooler is detected.
        brief: True for a command with few statements. They are planned for their parameter values, and prepared only
            when repeated. Characters that the database's encoding lacks are then not replaced.
        needs: the role to name in the error if a privilege is missing.
        origin: the place where `url` is configured, to name in the error if connecting fails.
        backends: the limit on backends that the process's connections share. Those connections must have distinct
            names. By default, this connection has its own limit.
        is_shared: True in a pool, where the name changes.
        on_attempt: called after each attempt to connect, with this object, and whether it was refused.
    """

    def __init__(
        self,
        url: str | Callable[[], str],
        *,
        timeout: float = 30.0,
        name: str = "outbox-relay",
        pooled: bool = False,
        brief: bool = False,
        needs: Role = "relay_worker",
        origin: str | None = None,
        backends: Backends | None = None,
        is_shared: bool = False,
        on_attempt: Callable[[Database, bool], None] | None = None,
    ) -> None:
        self._on_attempt = on_attempt
        self._backends = backends or Backends()
        self._url = url
        self._origin = origin
        self._brief = brief
        self._required_role = needs
        self.timeout = timeout
        self._name = name
        self._identity = f"{name} {id(self)}" if is_shared else name
        self.pooled = pooled
        self.connections = 0
        """The number of connections made so far. After a change, a different server may be answering."""
        self._conn: Connection | None = None

    def query(self, sql: LiteralString, params: dict[str, Any] | None = None) -> list[tuple[Any, ...]]:
        """Run one statement in its own transaction; return its rows, in PostgreSQL's binary format.

        Raises:
            DatabaseUnavailable: the statement failed or its outcome is unknown, and the cause may be transient.
            ActionRequired: an operator must fix the cause, such as a missing grant or table.
        """
        with self._one_statement() as conn:
            cursor = conn.execute(sql, params, binary=True)
            return [] if cursor.rownumber is None else cursor.fetchall()

    def address(self) -> Address:
        """Return the name of the database and its server, as this connection reaches them."""
        info = self.connection().info
        return Address(info.dbname, info.host, info.port)

    def query_on_new_connection(self, sql: LiteralString) -> list[tuple[Any, ...]]:
        """Run one statement as `query` does, but on a new connection to the same address."""
        with closing(self.another()) as database:
            return database.query(sql)

    def another(self) -> Database:
        """Return a new connection to the same address."""
        return Database(self._url, timeout=self.timeout, name=self._name, pooled=self.pooled, origin=self._origin)

    def run(self, sql: LiteralString, params: dict[str, Any] | None = None) -> int:
        """Run one statement in its own transaction; return how many rows it changed. Raises as `query` does."""
        with self._one_statement() as conn:
            return conn.execute(sql, params).rowcount

    @contextmanager
    def transaction(self) -> Iterator[psycopg.Connection[Any]]:
        """A transaction around several statements. Raises as `query` does."""
        with self._translate_errors() as conn:
            try:
                with conn.transaction():
                    if self.pooled:
                        conn.begin(pooled=True)
                    yield conn
            finally:
                if self.pooled and not conn.closed:
                    conn.backend = None

    @contextmanager
    def _one_statement(self) -> Iterator[psycopg.Connection[Any]]:
        # Connect before reading `self.pooled`, because connecting detects a pooler.
        with self._translate_errors() as conn, self.transaction() if self.pooled else nullcontext():
            yield conn

    def pinned(self) -> AbstractContextManager[Database]:
        """Return a context in which all statements use one connection, also if this object belongs to a pool."""
        return nullcontext(self)

    @property
    def has_lost_backend(self) -> bool:
        """True if a failed statement may still commit. Its backend is checked before the next statement runs."""
        return self._backends.is_lost(self._identity)

    @property
    def is_open(self) -> bool:
        """True from connecting until a failure or `close`. Any thread may read this property."""
        return self._conn is not None

    def check_lost(self, other: Database) -> None:
        """Raise `DatabaseUnavailable` unless the lost backend of another connection of this process has ended."""
        with self._translate_errors() as conn:
            self._backends.check_lost(other._identity, conn, self.timeout)

    def rename(self, name: str) -> None:
        """Change the session's `application_name`, unless the URL sets it. Raises as `query` does."""
        old_name, self._name = self._name, name
        if old_name == name or self.pooled:
            return
        if self._conn is not None and not self._conn.closed:
            self.query(statement("database/database/rename"), {"name": name})

    def close(self) -> None:
        conn, self._conn = self._conn, None
        if conn is None:
            return
        if conn.closed and conn.backend is not None:
            self._backends.lose(self._identity, conn.backend)
        conn.close()

    def set_timeout(self, seconds: float) -> None:
        """Set the time limit of statements, in seconds. If it changes, the connection is closed, so that the next one
        gives the server the new limit.
        """
        if seconds != self.timeout:
            self.timeout = seconds
            self.close()

    @property
    def encoding(self) -> str:
        """The Python codec of the database's encoding; UTF-8 for SQL_ASCII."""
        return codec_of(self.connection()) or "utf-8"

    def connection(self) -> Connection:
        """Return the psycopg connection, and connect if there is none. Its errors are not translated, so use it only
        for what `query` cannot do, such as LISTEN.

        Raises:
            DatabaseUnavailable, RelayError: connecting failed.
        """
        if self._conn is None or self._conn.closed:
            self.close()
            try:
                self._conn = self._backends.connect(self._identity, self._connect, self.timeout)
            except psycopg.Error as error:
                failure = not_connected(error, self._required_role, self._origin)
                if self._on_attempt:
                    self._on_attempt(self, isinstance(failure, ConnectionRefused))
                raise failure from error
            self.connections += 1
            if self._on_attempt:
                self._on_attempt(self, False)
        return self._conn

    def _connect(self) -> Connection:
        try:
            conn = self._open()
        except psycopg.OperationalError as error:
            # The errors of PgBouncer and RDS Proxy for the startup parameter `options`. They are never translated.
            if self.pooled or not re.search(r"unsupported startup parameter|RDS Proxy .* option", str(error)):
                raise
            self.pooled = True
            conn = self._open()
        conn.deadline_s = self.timeout
        # Each statement must see all earlier commits. The level is sent with every BEGIN, because a pooler does not
        # forward startup options.
        conn.isolation_level = psycopg.IsolationLevel.READ_COMMITTED
        if not self.pooled:
            self.pooled = not self._begin_session(conn)
        if self.pooled:
            conn.prepare_threshold = None
        else:
            conn.prepare_threshold = 5 if self._brief else 0
        if not self._brief:
            replace_unencodable_characters(conn)
        # Load JSON as bytes and times as integers. This avoids parsing values that are only forwarded, and lets an
        # unreadable value fail only its own message.
        conn.adapters.register_loader("json", ByteaBinaryLoader)
        conn.adapters.register_loader("jsonb", ByteaBinaryLoader)
        conn.adapters.register_loader("timestamptz", Int8BinaryLoader)
        return conn

    def _open(self) -> Connection:
        expect_progress_within(self.timeout)
        url = self._url if isinstance(self._url, str) else self._url()
        info = conninfo(url, timeout=self.timeout, name=self._name, pooled=self.pooled, brief=self._brief)
        return Connection.connect(info, autocommit=True)

    def _begin_session(self, conn: Connection) -> bool:
        """Set the session's time-outs and settings. Return False, and set nothing, behind a pooler."""
        try:
            row = conn.execute(statement("database/database/backend_pid"), prepare=False).fetchone()
            is_direct = row is not None and row[0] == conn.info.backend_pid
            if is_direct:
                conn.begin(pooled=False)
        except psycopg.Error:
            conn.close()
            raise
        return is_direct

    @contextmanager
    def _translate_errors(self) -> Iterator[Connection]:
        try:
            yield self.connection()
        except psycopg.Error as error:
            if not isinstance(error, pg.SerializationFailure | pg.DeadlockDetected | pg.LockNotAvailable):
                # Whatever else went wrong, a new connection starts from a known state.
                self.close()
            raise translated(error, self._required_role) from error


def us_since_1970(binary: int) -> int:
    """Convert a binary `timestamptz`, which counts from 2000, to microseconds since 1970."""
    return binary + EPOCH_2000_US
