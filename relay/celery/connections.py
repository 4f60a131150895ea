"""Private connections, which use the application's driver, settings and hooks, but not its connection pool.

An engine's `creator` may still borrow a connection from a pool. So no setting may outlast the transaction.
"""

from abc import ABC, abstractmethod
from contextlib import closing
from contextvars import ContextVar, copy_context
from copy import copy
from functools import partial
from typing import Any, Final, Literal

from relay.basics.private_api import private_api
from relay.basics.statements import statement

_IDLE: Final = 0
_connect_timeout_s: Final[ContextVar[int | None]] = ContextVar("outbox_connect_timeout_s", default=None)
"""The time limit for connecting. It is set only in the pool's threads."""
_opened_by_sqlalchemy: Final = ContextVar("outbox_connection_is_own", default=False)
"""True if SQLAlchemy opened the connection itself, instead of getting it from a function of the application."""


class PrivateConnection(ABC):
    """The connection of one thread. A transaction calls `acquire`, `begin`, maybe `commit`, and `release`."""

    conn: Any = None
    """The library's connection, after `acquire`."""
    is_borrowed = False
    """True if the connection may belong to one of the application's pools, which needs the connection back."""

    @abstractmethod
    def acquire(self, timeout_s: float) -> int:
        """Connect if that is needed, and return the descriptor of the socket."""

    @abstractmethod
    def begin(self) -> None:
        """Begin a transaction at READ COMMITTED, which cancelling and merging tasks need."""

    @abstractmethod
    def commit(self) -> None: ...

    @abstractmethod
    def release(self) -> None:
        """Roll back the transaction, unless it has committed."""

    @abstractmethod
    def close(self) -> None: ...


class DjangoConnection(PrivateConnection):
    def __init__(self, template: Any) -> None:
        self._template = template

    def acquire(self, timeout_s: float) -> int:
        from django.db import connections

        if self.conn is None:
            settings = self._template.settings_dict
            alias = self._template.alias
            options = {**settings["OPTIONS"], "connect_timeout": _libpq_timeout(timeout_s)}
            options.pop("pool", None)
            self.conn = type(self._template)({**settings, "OPTIONS": options, "AUTOCOMMIT": True}, alias)
            # Receivers of `connection_created` look the connection up by its alias. This entry is thread-local.
            connections[alias] = self.conn
            self.conn.ensure_connection()
        return int(self.conn.connection.fileno())

    def begin(self) -> None:
        self._run("begin")

    def commit(self) -> None:
        self._run("commit")

    def release(self) -> None:
        if not _is_idle(self.conn.connection):
            self._run("rollback")

    def close(self) -> None:
        self.conn.close()

    def _run(self, name: str) -> None:
        with self.conn.wrap_database_errors:
            _run(self.conn.connection, name)


class SqlAlchemyConnection(PrivateConnection):
    """A connection from a private copy of the engine's pool. Each transaction checks it out, so all events fire."""

    def __init__(self, engine: Any) -> None:
        self._engine = engine
        self._pool: Any = None
        self._origin: list[object] = []
        """The pool, listeners and context values from which `_pool` was copied. A change causes a new copy."""

    def acquire(self, timeout_s: float) -> int:
        from sqlalchemy.pool import NullPool

        template = self._engine.pool
        is_null_pool = isinstance(template, NullPool)
        origin = [template, *template.dispatch.connect, *template.dispatch.checkout]
        # With `NullPool`, the hooks may assume that a connection serves only one request. So the connection is reused
        # only while the context variables stay the same.
        if is_null_pool:
            origin += copy_context().values()
        if [*map(id, origin)] != [*map(id, self._origin)]:
            self.close()
            self._pool = self._copy_pool(template, is_null_pool=is_null_pool)
            self._origin = origin
        _connect_timeout_s.set(_libpq_timeout(timeout_s))
        self.conn = _with_pool(self._engine, self._pool).connect()
        self._dbapi = self.conn.connection.dbapi_connection
        self._driver = self.conn.connection.driver_connection
        if self.conn.dialect.driver != "asyncpg":
            return int(self._driver.fileno())
        with private_api("asyncpg"):
            return int(self._driver._transport.get_extra_info("socket").fileno())

    def begin(self) -> None:
        conn = self.conn
        dbapi = self._dbapi
        isolation_level = getattr(dbapi, "isolation_level", None) or getattr(self._driver, "isolation_level", None)
        is_read_committed = (
            not isolation_level and getattr(conn.dialect, "default_isolation_level", None) == "READ COMMITTED"
        )
        # These statements bypass SQLAlchemy, because they must run before any listener of the event `begin`.
        if dbapi.autocommit:
            _run(dbapi, "begin")
        elif not is_read_committed and _is_idle(self._driver):
            _run(dbapi, "read_committed")
        if not conn.in_transaction():
            conn.begin()

    def commit(self) -> None:
        self._end("commit")

    def release(self) -> None:
        if self.conn is not None:
            try:
                self._end("rollback")
            finally:
                conn, self.conn = self.conn, None
                conn.close()

    def close(self) -> None:
        if self._pool is not None:
            self._pool.dispose()

    def _end(self, action: Literal["commit", "rollback"]) -> None:
        if transaction := self.conn.get_transaction():
            getattr(transaction, action)()
        # SQLAlchemy leaves the transaction open in autocommit mode, and if a listener has prevented the commit.
        if self.conn.invalidated or _is_idle(self._driver):
            return
        if self._dbapi.autocommit:
            _run(self._dbapi, action)
        else:
            getattr(self._dbapi, action)()

    def _copy_pool(self, template: Any, *, is_null_pool: bool) -> Any:
        """Return an empty pool with the `connect_args`, the `creator` and the listeners of `template`."""
        from sqlalchemy import event
        from sqlalchemy.pool import AsyncAdaptedQueuePool, QueuePool

        def on_connect(dbapi: Any, _: object) -> None:
            self.is_borrowed = is_null_pool and not _opened_by_sqlalchemy.get()
            dbapi.commit()  # A listener may have set a role, and left its transaction open.

        if is_null_pool:
            pool_class = AsyncAdaptedQueuePool if self._engine.dialect.is_async else QueuePool
            with private_api("sqlalchemy"):
                pool = pool_class(template._creator, dialect=self._engine.dialect, _dispatch=template.dispatch)
        else:
            pool = template.recreate()
        event.listen(pool, "connect", on_connect)
        return pool


def add_connect_timeout(dialect: Any) -> None:
    """Give private connections a connect timeout.

    This wraps `dialect.connect`, because a `do_connect` listener that connects would skip the later listeners.
    """
    if getattr(dialect.connect, "func", None) is not _connect:
        dialect.connect = partial(_connect, dialect.connect, dialect.driver)


def _connect(connect: Any, driver: str, /, *args: Any, **params: Any) -> Any:
    if (seconds := _connect_timeout_s.get()) is not None:
        _opened_by_sqlalchemy.set(True)
        timeout_param = "timeout" if driver == "asyncpg" else "connect_timeout"
        params[timeout_param] = seconds
    return connect(*args, **params)


def _with_pool(engine: Any, pool: Any) -> Any:
    """Return a copy of an engine that shares its listeners and options, but has another pool."""
    from sqlalchemy.engine.base import OptionEngineMixin

    engine_copy = copy(engine)
    if isinstance(engine, OptionEngineMixin):  # An engine from `execution_options` uses its parent's pool.
        with private_api("sqlalchemy"):
            engine_copy._proxied = _with_pool(engine._proxied, pool)
    else:
        engine_copy.pool = pool
    return engine_copy


def _is_idle(driver: Any) -> bool:
    if hasattr(driver, "info"):
        return bool(driver.info.transaction_status == _IDLE)
    return not driver.is_in_transaction()


def _run(dbapi: Any, name: str) -> None:
    with closing(dbapi.cursor()) as cursor:
        cursor.execute(statement(f"celery/celery/{name}"))


def _libpq_timeout(timeout_s: float) -> int:
    return max(2, int(timeout_s))
