"""Finds the transaction that a task joins, and writes the task at once if there is none."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, Token
from functools import cache, partial
from inspect import iscoroutinefunction
from typing import Any, Final, TypeVar

from relay.celery import waiting
from relay.celery.rows import insert
from relay.errors import ConfigError, DatabaseUnavailable, UsageError
from relay.write.connections import resolve
from relay.write.messages import Row

T = TypeVar("T")

_binding: Final[ContextVar[bind | None]] = ContextVar("outbox_binding", default=None)


class Unreachable(DatabaseUnavailable):
    """The database did not take a statement outside any transaction of the application."""


class bind:
    """A block, for `with` or `async with`, whose tasks join the transaction of `conn`.

    `conn` is a session or connection of SQLAlchemy, also an asynchronous or scoped one; a synchronous connection of
    psycopg; or the alias of one of Django's databases. The block begins and commits nothing.

    Raises:
        UsageError: `conn` is none of these.
    """

    _token: Token[bind | None]

    def __init__(self, conn: Any) -> None:
        self._given = conn
        self.conn: Any = None
        """None outside the block: an asyncio task that began inside it can outlive it."""

    def __enter__(self) -> Any:
        conn = resolve(self._given)
        if isinstance(tasks := waiting.tasks_of(conn), waiting.SessionTasks):
            tasks.enter()
        elif tasks is None and iscoroutinefunction(getattr(conn, "execute", None)):
            raise UsageError("bind: `delay` cannot await this connection; with asyncio, bind one of SQLAlchemy")
        self.conn, self._token = self._given, _binding.set(self)
        return self._given

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        self.conn = None
        if error_type and isinstance(tasks := waiting.tasks_of(resolve(self._given)), waiting.SessionTasks):
            tasks.fail()
        try:
            _binding.reset(self._token)
        except ValueError:
            raise UsageError(
                "bind() ended in another context than it began in, so it has bound nothing. "
                "In FastAPI, call it in a dependency with `async def`"
            ) from None

    async def __aenter__(self) -> Any:
        return self.__enter__()

    async def __aexit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        self.__exit__(error_type)


def database_of(app: Any) -> Any:
    """Return the setting `outbox_database`, or Django's default alias. Raises `ConfigError` if there is neither."""
    database = app.conf.get("outbox_database")
    if database is None or _is_alias(database):
        conf = sys.modules.get("django.conf")
        if os.environ.get("DJANGO_SETTINGS_MODULE") or (conf and conf.settings.configured):
            return database or "default"
    elif not hasattr(database, "sync_engine"):
        return database
    raise ConfigError(
        [
            "outbox_database: expected a URL or a synchronous Engine of SQLAlchemy, or with Django an "
            "alias. Tasks outside a transaction are written there"
        ]
    )


def current(app: Any) -> Any:
    """Return what is bound, or else the application's database."""
    binding = _binding.get()
    return database_of(app) if binding is None or binding.conn is None else binding.conn


def write(app: Any, rows: Sequence[Row], *, alone: bool) -> None:
    """Write rows in the current transaction; or at once, if there is none or they must be `alone`.

    Raises:
        Unreachable: they were to be written at once, and the database is unavailable.
    """
    conn = None if alone else in_transaction(app)
    if conn is None:
        _write_at_once(app, rows)
    elif tasks := waiting.tasks_of(conn):
        tasks.add(rows, partial(_write_at_once, app))
    else:
        insert(conn, rows)


def in_transaction(app: Any) -> Any:
    """Return the connection or session whose transaction a task would join now; None if there is none."""
    conn = current(app)
    if _is_alias(conn):
        conn = _django_connections()[conn]
    elif conn is app.conf.get("outbox_database"):
        return None
    conn = resolve(conn)
    if tasks := waiting.tasks_of(conn):
        is_open = tasks.is_open()
    elif (library := _library(conn)) == "django":
        is_open = conn.in_atomic_block or not (conn.autocommit if conn.connection else conn.settings_dict["AUTOCOMMIT"])
    elif library == "sqlalchemy":
        is_open = conn.in_transaction() and not conn.connection.dbapi_connection.autocommit
    else:
        is_open = not conn.autocommit or conn.info.transaction_status != 0
    return conn if is_open else None


def at_once(app: Any, work: Callable[[Any], T]) -> T:
    """Return `work(connection)`, which is committed by itself. Raises `Unreachable` if the database is unavailable."""
    database = current(app)
    if not _is_alias(database):
        database = database_of(app)
    try:
        if _is_alias(database):
            return _on_django(database, work)
        if hasattr(database, "execute") and not hasattr(database, "pool"):
            return work(database)  # A test's connection, which the test rolls back.
        engine = _engine(database)
        if engine.dialect.is_async:
            return _in_thread(lambda: asyncio.run(_on_async_engine(engine, work)))
        with engine.begin() as conn:
            try:
                return work(conn)
            except Exception:
                conn.invalidate()  # After a failover, only a new connection finds the writable server.
                raise
    except Exception as error:
        if not _is_outage(error):
            raise
        # The text of SQLAlchemy's error has the statement's parameters.
        raise Unreachable(f"the database is unavailable ({type(error).__name__})") from error


def _write_at_once(app: Any, rows: Sequence[Row]) -> None:
    at_once(app, lambda conn: insert(conn, rows, require_transaction=False))


def _on_django(alias: str, work: Callable[[Any], T]) -> T:
    from django.core.exceptions import SynchronousOnlyOperation

    conn = _django_connections()[alias]
    was_connected = conn.connection is not None
    if not conn.in_atomic_block and (conn.autocommit if was_connected else conn.settings_dict["AUTOCOMMIT"]):
        try:
            return work(conn)
        except SynchronousOnlyOperation:
            pass
        except Exception as error:
            if not (was_connected and _is_outage(error)):
                raise
            # Outside a request, as in beat, nothing else replaces a connection that the server has closed.
            conn.close()
            return work(conn)
    # Django has one connection for each thread.
    return _in_thread(lambda: _on_new_connection(alias, work))


def _in_thread(work: Callable[[], T]) -> T:
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(work).result()


async def _on_async_engine(engine: Any, work: Callable[[Any], T]) -> T:
    async with engine.begin() as conn:
        result: T = await conn.run_sync(work)
        return result


def _on_new_connection(alias: str, work: Callable[[Any], T]) -> T:
    conn = _django_connections()[alias]
    try:
        conn.set_autocommit(True)
        return work(conn)
    finally:
        conn.close()


@cache
def _engine(database: Any) -> Any:
    """Return the engine for a URL, or the given one."""
    from sqlalchemy import Engine, NullPool, create_engine, make_url

    if not isinstance(database, Engine) and make_url(database).get_dialect().is_async:
        from sqlalchemy.ext.asyncio import create_async_engine

        # A connection belongs to one event loop, and each call has its own.
        return create_async_engine(database, poolclass=NullPool)
    engine = database if isinstance(database, Engine) else create_engine(database, pool_pre_ping=True)
    if hasattr(os, "register_at_fork"):
        # A prefork worker's children must not share their parent's sockets.
        os.register_at_fork(after_in_child=partial(engine.dispose, close=False))
    return engine


def _django_connections() -> Any:
    from django.db import connections

    return connections


def _is_alias(database: Any) -> bool:
    return isinstance(database, str) and "://" not in database


def _is_outage(error: Exception) -> bool:
    """Return whether the error comes from the database, its driver or its pool, whatever the reason is."""
    libraries = ("psycopg", "asyncpg", "sqlalchemy", "django.db")
    return isinstance(error, OSError) or any(cls.__module__.startswith(libraries) for cls in type(error).__mro__)


def _library(conn: Any) -> str | None:
    packages = {cls.__module__.partition(".")[0] for cls in type(conn).__mro__}
    return next((name for name in ("django", "sqlalchemy") if name in packages), None)
