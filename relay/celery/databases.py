"""Opens connections with the application's driver and settings, but outside its pool.

An engine's `creator` may still take them from a pool. Such a connection goes back as it came.
"""

from __future__ import annotations

import asyncio
import os
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import ExitStack, suppress
from contextvars import ContextVar
from functools import cache, partial
from importlib import import_module
from typing import Any, Final, NamedTuple

from relay.errors import ConfigError
from relay.private_parts import private_parts
from relay.write.connections import Call, run_sync

_connect_timeout_s: Final[ContextVar[int | None]] = ContextVar("outbox_connect_timeout_s", default=None)
"""The time limit for connecting. It is set only in the pool's threads."""
_is_own: Final = ContextVar("outbox_connection_is_own", default=False)
"""True if SQLAlchemy has opened this thread's connection itself, and not got it from a function of the application."""


def database_of(app: Any) -> Any:
    """Return the setting `outbox_database`, or Django's default alias. Raises `ConfigError` if there is neither."""
    database = app.conf.get("outbox_database")
    if database is None or is_alias(database):
        if uses_django():
            return database or "default"
    elif not hasattr(database, "sync_engine"):
        return database
    raise ConfigError(
        [
            "outbox_database: expected a URL or a synchronous Engine of SQLAlchemy, or with Django an "
            "alias. Tasks outside a transaction are written there"
        ]
    )


def uses_django() -> bool:
    conf = sys.modules.get("django.conf")
    return bool(os.environ.get("DJANGO_SETTINGS_MODULE") or (conf and conf.settings.configured))


def is_alias(database: Any) -> bool:
    return isinstance(database, str) and "://" not in database


def is_database_error(error: Exception) -> bool:
    """Return whether the error comes from the database, its driver or the network."""
    libraries = ("psycopg", "asyncpg", "sqlalchemy", "django.db")
    return isinstance(error, OSError) or any(cls.__module__.startswith(libraries) for cls in type(error).__mro__)


def sqlstate_of(error: BaseException | None) -> str:
    """Return the SQLSTATE of an error or its cause, or an empty text."""
    if error is None:
        return ""
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or sqlstate_of(error.__cause__)


def database_for(setting: Any) -> Database | None:
    """Return the database of an alias, a URL or an engine; None for a connection, as tests give one.

    Raises:
        ConfigError: that database cannot have an outbox.
    """
    if is_alias(setting):
        return _DjangoDatabase(setting)
    return None if hasattr(setting, "execute") and not hasattr(setting, "pool") else _sqlalchemy_database(setting)


class Opened(NamedTuple):
    """A connection in autocommit mode."""

    conn: Any
    descriptor: int
    """The descriptor of its socket."""
    is_borrowed: bool = False
    """True if it may belong to a pool of the application, which then waits for it."""


class Database(ABC):
    """A source of connections for the pool."""

    identity: object
    """A value that is equal for sources whose connections are interchangeable."""
    hosts: int
    """The number of hosts that the driver may try."""

    @abstractmethod
    def connect(self, timeout_s: float, closing: ExitStack) -> Opened:
        """Open a connection, which `closing` closes."""

    def host(self, serve: Callable[[], None]) -> None:
        """Run the function that uses the connections of this thread."""
        serve()

    def run_script(self, conn: Any, script: str) -> None:
        run_sync(conn, [Call(script, {}, returns_rows=False)], require_transaction=False)


class _DjangoDatabase(Database):
    def __init__(self, alias: str) -> None:
        from django.db import connections

        if alias not in connections:
            raise ConfigError([f'outbox_database: expected an alias in DATABASES, got "{alias}"'])
        self._model = model = connections[alias]
        if model.vendor != "postgresql":
            raise _unsupported(model.vendor)
        # A test runner changes these settings.
        self.identity = alias, *(str(model.settings_dict[name]) for name in ("NAME", "HOST", "PORT", "USER"))
        self.hosts = str(model.settings_dict["HOST"]).count(",") + 1

    def connect(self, timeout_s: float, closing: ExitStack) -> Opened:
        from django.db import connections

        settings, alias = self._model.settings_dict, self._model.alias
        options = {**settings["OPTIONS"], "connect_timeout": _for_libpq(timeout_s)}
        options.pop("pool", None)
        # Receivers of `connection_created` look the connection up by its alias. The entry is this thread's alone.
        conn = connections[alias] = type(self._model)({**settings, "OPTIONS": options, "AUTOCOMMIT": True}, alias)
        closing.callback(conn.close)
        conn.ensure_connection()
        return Opened(conn, conn.connection.fileno())


class _SqlAlchemyDatabase(Database):
    def __init__(self, setting: Any) -> None:
        from sqlalchemy import create_engine, event
        from sqlalchemy.engine import make_url

        is_engine = hasattr(setting, "pool")
        url = setting.url if is_engine else make_url(setting)
        dialect = url.get_dialect()
        if dialect.name != "postgresql" or dialect.driver not in ("psycopg", "psycopg2", "asyncpg"):
            raise _unsupported(f"{dialect.name}+{dialect.driver}")
        self.identity = setting
        self.hosts = ",".join(url.normalized_query.get("host", [url.host or ""])).count(",") + 1
        self._is_async = dialect.driver == "asyncpg"
        if self._is_async:
            with private_parts("asyncpg"):
                _ = import_module("asyncpg").Connection._transport
        if is_engine:
            event.listen(setting, "do_connect", _connect_briefly)

        def new_engine() -> Any:
            if is_engine:
                from sqlalchemy.engine import Engine

                # The new pool has the engine's `connect_args`, `creator` and listeners.
                return Engine(setting.pool.recreate(), setting.dialect, url)
            engine = create_engine(url.set(drivername=f"postgresql+{dialect.driver}"))
            event.listen(engine, "do_connect", _connect_briefly)
            return engine

        self._new_engine = new_engine

    def connect(self, timeout_s: float, closing: ExitStack) -> Opened:
        from sqlalchemy import event
        from sqlalchemy.pool import NullPool

        _connect_timeout_s.set(_for_libpq(timeout_s))
        _is_own.set(False)
        engine = self._new_engine()
        conn = closing.enter_context(engine.connect())
        closing.callback(conn.invalidate)
        conn.connection.commit()  # A listener may have set a role, and left its transaction open.
        driver = conn.connection.driver_connection
        channel = driver._transport.get_extra_info("socket") if self._is_async else driver
        # With a `creator`, closing may return the connection to the application's pool. SQLAlchemy's option
        # `isolation_level` would also overwrite its level, and reset both to the engine's defaults at best.
        dbapi = conn.connection.dbapi_connection
        event.listen(engine.pool, "close", partial(_restore, dbapi.autocommit))
        dbapi.autocommit = True
        return Opened(conn, channel.fileno(), isinstance(engine.pool, NullPool) and not _is_own.get())

    def host(self, serve: Callable[[], None]) -> None:
        if not self._is_async:
            return serve()
        from sqlalchemy.util import greenlet_spawn

        return asyncio.run(greenlet_spawn(serve))

    def run_script(self, conn: Any, script: str) -> None:
        # asyncpg prepares each statement, and so takes only one at a time.
        for part in script.split(";") if self._is_async else [script]:
            super().run_script(conn, part)


_sqlalchemy_database: Final = cache(_SqlAlchemyDatabase)


def _restore(autocommit: bool, dbapi: Any, record: Any) -> None:
    # A connection that refuses this is broken, and no pool hands that out again.
    with suppress(Exception):
        dbapi.rollback()
        dbapi.autocommit = autocommit


def _connect_briefly(dialect: Any, record: Any, args: Any, params: Any) -> Any:
    if (seconds := _connect_timeout_s.get()) is None:
        return None
    _is_own.set(True)
    return dialect.connect(*args, **{**params, "timeout" if dialect.is_async else "connect_timeout": seconds})


def _for_libpq(timeout_s: float) -> int:
    return max(2, int(timeout_s))


def _unsupported(got: str) -> ConfigError:
    expected = "PostgreSQL with psycopg, psycopg2 or asyncpg"
    return ConfigError([f"outbox_database: expected {expected}, got {got}. To do without, set outbox_enabled = False"])
