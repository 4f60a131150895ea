"""Run statements on an application's connection, in the transaction that is open there.

The library is recognized by the names of the connection's class and its bases, so nothing is imported that the
application does not use. Each library has one driver function. It refuses a connection in autocommit mode, runs the
calls in order, and returns the rows of each. The driver of an asynchronous connection is a coroutine function.
"""

import re
import sys
from collections.abc import Callable, Coroutine, Sequence
from functools import cache
from inspect import iscoroutinefunction
from typing import Any, Final, NamedTuple, cast

from relay.basics.private_api import private_api
from relay.errors import NoTransaction, UsageError
from relay.write import sessions

Rows = list[tuple[Any, ...]]

_IDLE: Final = 0
_ACTIVE: Final = 1
"""libpq's transaction status while a statement is under way, inside a transaction or not."""
_PSYCOPG2_BEGUN: Final = 2
_PLACEHOLDER: Final = re.compile(r"%\((\w+)\)s")
_SQL_COMMIT_HINT: Final = "end the previous transaction with the library's commit() or rollback(), not with SQL"


class SqlCall(NamedTuple):
    """An SQL statement with its parameters."""

    sql: str
    """The text, with placeholders in psycopg's style: %(name)s. Without parameters, % is an ordinary character."""
    params: dict[str, Any]
    returns_rows: bool


type Driver = Callable[[Any, Sequence[SqlCall], bool], list[Rows] | Coroutine[Any, Any, list[Rows]]]
"""A function that runs calls on one library's connection, and returns the rows of each.

Its third argument is True if it must refuse a connection without a transaction.
"""


def run(
    conn: Any, calls: Sequence[SqlCall], *, require_transaction: bool | None, asynchronous: bool | None = None
) -> list[Rows] | Coroutine[Any, Any, list[Rows]]:
    """Run the calls in order and return the rows of each; for an asynchronous connection, return a coroutine.

    Args:
        conn: a connection, session or cursor of psycopg, SQLAlchemy, Django, asyncpg or psycopg2, or a Django alias.
        require_transaction: refuse a connection that would commit each statement at once. None means True, except in an
            asynchronous call on Django, which has no transactions for asynchronous code.
        asynchronous: True accepts only asynchronous connections and Django's, False only synchronous ones, None both.

    Raises:
        NoTransaction: a transaction is required and none is open. A coroutine raises it when it is awaited.
        UsageError: `conn` is not a supported connection.
    """
    conn = resolve(conn)
    driver = cast(Driver, _driver(conn))
    if asynchronous and driver is _django:
        return _django_async(conn.alias, calls, bool(require_transaction))
    is_async = iscoroutinefunction(driver)
    needs_transaction = require_transaction is None or require_transaction
    if asynchronous is not None and asynchronous != is_async:
        expected_type = "an asynchronous connection" if asynchronous else "a connection that is not asynchronous"
        raise UsageError(f"expected {expected_type}, got {_type_name(conn)}")
    if is_async and needs_transaction:
        transaction = _open_transaction(conn)
        if transaction:
            return _run_in_transaction(transaction, conn, driver, calls)
    return driver(conn, calls, needs_transaction)


def run_sync(conn: Any, calls: Sequence[SqlCall], *, require_transaction: bool = True) -> list[Rows]:
    """Run the calls in order and return the rows of each, as `run` does. Refuses an asynchronous connection."""
    return cast(list[Rows], run(conn, calls, require_transaction=require_transaction, asynchronous=False))


async def run_async(conn: Any, calls: Sequence[SqlCall], *, require_transaction: bool = True) -> list[Rows]:
    """Run the calls in order and return the rows of each, as `run` does. Refuses a synchronous connection."""
    work = run(conn, calls, require_transaction=require_transaction, asynchronous=True)
    return await cast(Coroutine[Any, Any, list[Rows]], work)


def resolve(conn: Any) -> Any:
    """Return the connection or session behind a cursor, a scoped session or a Django alias; else `conn` itself.

    Raises:
        UsageError: `conn` is not a supported connection.
    """
    if isinstance(conn, str):
        if "django.db" not in sys.modules:
            raise UsageError("expected a connection, got text; only Django's connections have a name")
        return sys.modules["django.db"].connections[conn]
    driver = _driver(conn)
    if driver == "()":
        # Resolve a scoped session now. Its scope may be the calling task, and a coroutine may start in another task.
        return conn()
    return getattr(conn, driver) if isinstance(driver, str) else conn


def django_alias() -> str:
    """Return the alias of the first Django database that has the outbox. "default" is tried first.

    Raises:
        UsageError: the process does not use Django.
    """
    if "django.db" not in sys.modules:
        raise UsageError("expected a Django project: without one, pass your connection to enqueue or aenqueue")
    connections = sys.modules["django.db"].connections
    return next((alias for alias in ("default", *connections) if has_outbox(connections[alias])), "default")


def has_outbox(conn: Any) -> bool:
    """Return whether a Django database should have the outbox: it is PostgreSQL, and the routers allow the app."""
    return conn.vendor == "postgresql" and bool(sys.modules["django.db"].router.allow_migrate(conn.alias, "relay"))


def is_django(conn: Any) -> bool:
    """Return True for Django's connections, cursors and aliases. Raises `UsageError` for an unsupported `conn`."""
    return _driver(resolve(conn)) is _django


def is_sqlalchemy_async(conn: Any) -> bool:
    """Return True for SQLAlchemy's `AsyncConnection` and `AsyncSession`, which have `run_sync`."""
    return _driver(conn) is _sqlalchemy_async


def library_savepoint(conn: Any) -> Any:
    """Return a savepoint of SQLAlchemy or Django as a context manager; None for other libraries.

    These two keep state that must be rolled back with a savepoint: pending objects, `on_commit` callbacks.
    """
    driver = _driver(conn)
    if driver is _django:
        from django.db.transaction import atomic

        return atomic(using=conn.alias)
    return conn.begin_nested() if driver in (_sqlalchemy, _sqlalchemy_session) else None


def prevent_commit(conn: Any) -> None:
    """Keep the transaction of an asynchronous connection from being committed, without awaiting anything.

    A connection of psycopg or asyncpg is closed. With SQLAlchemy, every later commit raises `UsageError`. Django's
    asynchronous queries have committed already.
    """
    conn = resolve(conn)
    driver = _driver(conn)
    if driver is _django:
        return
    if driver is _psycopg_async:
        conn.pgconn.finish()
    elif driver is _asyncpg:
        conn.terminate()
    elif hasattr(conn, "sync_session"):
        _refuse_commit(conn.sync_session, "before_commit")
    else:
        _refuse_commit(conn.sync_connection, "commit")


def _open_transaction(conn: Any) -> object:
    """Return a marker of an asynchronous connection's open transaction, to check later that it has not ended.

    The marker is SQLAlchemy's transaction object, or True for psycopg without autocommit. The result is falsy if no
    transaction is open, and for other connections.
    """
    driver = _driver(conn)
    if driver is _sqlalchemy_async:
        sync_conn = conn.sync_session if hasattr(conn, "sync_session") else conn.sync_connection
        return sync_conn.get_transaction() if sync_conn else None
    # Other connections begin no transaction implicitly, so their driver functions notice when a transaction has ended.
    return driver is _psycopg_async and not conn.autocommit and conn.info.transaction_status != _IDLE


async def _run_in_transaction(transaction: object, conn: Any, driver: Any, calls: Sequence[SqlCall]) -> list[Rows]:
    """Run the calls, or raise `NoTransaction` if `transaction` (from `_open_transaction`) has ended.

    Otherwise a task that starts late would begin a new transaction that nobody commits.
    """
    if driver is _psycopg_async:
        async with conn.lock:  # A commit may be under way.
            pass
    if _open_transaction(conn) is not transaction:
        raise NoTransaction("the transaction ended before this call was awaited, so nothing was written")
    rows: list[Rows] = await driver(conn, calls, True)
    return rows


def _refuse_commit(target: Any, event: str) -> None:
    def refuse(_: Any) -> None:
        raise UsageError("a message was not written: `await` is missing before publish or enqueue")

    sys.modules["sqlalchemy.event"].listen(target, event, refuse)


def _driver(conn: Any) -> Driver | str:
    for cls in type(conn).__mro__:
        driver = _DRIVERS.get((cls.__module__.partition(".")[0], cls.__name__))
        if driver is not None:
            return driver
    raise UsageError(
        "expected a connection of psycopg, SQLAlchemy, Django, asyncpg or psycopg2, or the alias of one of Django's, "
        f"got {_type_name(conn)}"
    )


def _type_name(conn: Any) -> str:
    return f"{type(conn).__module__}.{type(conn).__qualname__}"


def _require(in_transaction: bool, hint: str) -> None:
    if not in_transaction:
        raise NoTransaction(
            f"no transaction is open, so this would be committed at once and alone: begin one first ({hint}), "
            "or pass require_transaction=False"
        )


def _execute(cursor: Any, calls: Sequence[SqlCall]) -> list[Rows]:
    results: list[Rows] = []
    for call in calls:
        cursor.execute(call.sql, call.params or None)
        results.append(cursor.fetchall() if call.returns_rows else [])
    return results


def _in_transaction(conn: Any) -> bool:
    """Return True if a connection of psycopg or psycopg2 is in a transaction, or begins one with its next statement."""
    return not conn.autocommit or conn.info.transaction_status not in (_IDLE, _ACTIVE)


def _ended_by_sql(conn: Any) -> bool:
    """Return True if the application ended the transaction with an SQL COMMIT or ROLLBACK, unnoticed by psycopg2.

    The driver then sends no BEGIN, so each further statement would commit at once.
    """
    return getattr(conn, "status", None) == _PSYCOPG2_BEGUN and conn.info.transaction_status == _IDLE


def _psycopg(conn: Any, calls: Sequence[SqlCall], needs_transaction: bool) -> list[Rows]:
    from psycopg import Cursor
    from psycopg.rows import tuple_row

    if needs_transaction and conn.autocommit:
        # The status is unknown while a statement runs, so wait for a pipeline or another thread to finish.
        if conn.pgconn.pipeline_status and conn.info.transaction_status == _ACTIVE:
            with conn.pipeline():
                pass
        with conn.lock:
            _require(_in_transaction(conn), "with conn.transaction(): …")
    # Avoid `conn.cursor()`, because the application may have chosen another row or cursor factory.
    with Cursor(conn, row_factory=tuple_row) as cursor:
        return _execute(cursor, calls)


async def _psycopg_async(conn: Any, calls: Sequence[SqlCall], needs_transaction: bool) -> list[Rows]:
    from psycopg import AsyncCursor
    from psycopg.rows import tuple_row

    if needs_transaction and conn.autocommit:
        if conn.pgconn.pipeline_status and conn.info.transaction_status == _ACTIVE:
            async with conn.pipeline():
                pass
        async with conn.lock:
            _require(_in_transaction(conn), "async with conn.transaction(): …")
    results: list[Rows] = []
    async with AsyncCursor(conn, row_factory=tuple_row) as cursor:
        for call in calls:
            await cursor.execute(call.sql, call.params or None)
            results.append(await cursor.fetchall() if call.returns_rows else [])
    return results


def _psycopg2(conn: Any, calls: Sequence[SqlCall], needs_transaction: bool) -> list[Rows]:
    from psycopg2.extensions import cursor as Cursor

    _require(_in_transaction(conn) or not needs_transaction, "with conn: …, and conn.autocommit = False")
    _require(not needs_transaction or not _ended_by_sql(conn), _SQL_COMMIT_HINT)
    with conn.cursor(cursor_factory=Cursor) as cursor:
        return _execute(cursor, calls)


def _django(conn: Any, calls: Sequence[SqlCall], needs_transaction: bool) -> list[Rows]:
    if conn.vendor != "postgresql":
        raise UsageError(f"expected a PostgreSQL database, got {conn.vendor} (Django alias {conn.alias!r})")
    from django.core.exceptions import SynchronousOnlyOperation

    try:
        in_transaction = conn.in_atomic_block or not conn.get_autocommit()
    except SynchronousOnlyOperation:
        raise SynchronousOnlyOperation(
            "in async code, await the async form: adelay, aenqueue or apublish. To commit it together with your data, "
            "make both calls in one function with @transaction.atomic, and await that through sync_to_async"
        ) from None
    _require(in_transaction or not needs_transaction, f"with transaction.atomic(using={conn.alias!r}): …")
    _require(not needs_transaction or not _ended_by_sql(conn.connection), _SQL_COMMIT_HINT)
    with conn.cursor() as cursor:
        return _execute(cursor, calls)


async def _django_async(alias: str, calls: Sequence[SqlCall], needs_transaction: bool) -> list[Rows]:
    from asgiref.sync import sync_to_async

    # DJANGO_ALLOW_ASYNC_UNSAFE allows a transaction in the loop's thread. The write runs in another thread, and so
    # would not join that transaction.
    if resolve(alias).in_atomic_block:
        raise UsageError("expected an asynchronous connection, got Django's in a transaction of the loop's own thread")
    # Each thread has its own connection, so resolve the alias in the thread that runs the coroutine's queries.
    results: list[Rows] = await sync_to_async(lambda: _django(resolve(alias), calls, needs_transaction))()
    return results


def _sqlalchemy(conn: Any, calls: Sequence[SqlCall], needs_transaction: bool) -> list[Rows]:
    dialect = conn.dialect
    is_numbered = dialect.paramstyle == "numeric_dollar" or dialect.driver == "asyncpg"
    if dialect.name != "postgresql" or not (is_numbered or dialect.paramstyle == "pyformat"):
        raise UsageError(
            f"expected SQLAlchemy on PostgreSQL with psycopg, psycopg2 or asyncpg, got {dialect.name}+{dialect.driver}"
        )
    dbapi = conn.connection.dbapi_connection
    _require(not dbapi.autocommit or not needs_transaction, "on a connection whose isolation level is not AUTOCOMMIT")
    _require(not needs_transaction or not _ended_by_sql(dbapi), _SQL_COMMIT_HINT)
    if needs_transaction and dialect.driver == "asyncpg":
        with private_api("sqlalchemy"):  # Like psycopg2, SQLAlchemy's adapter misses an SQL COMMIT.
            _require(dbapi._transaction is None or dbapi.driver_connection.is_in_transaction(), _SQL_COMMIT_HINT)
    # Outside a transaction, SQLAlchemy 1.4 commits some statements at once and rolls the others back.
    _require(
        getattr(conn, "_is_future", True) or conn.in_transaction() or not needs_transaction, "with conn.begin(): …"
    )
    sessions.mark_changed(conn)
    results: list[Rows] = []
    for call in calls:
        # This bypasses SQLAlchemy's type processing: the driver gets the parameters unchanged.
        sql, params = _to_numbered_call(call) if is_numbered else (call.sql, call.params)
        if params and dialect.paramstyle == "format":  # SQLAlchemy 1.4 numbers the parameters for asyncpg itself.
            sql = _PLACEHOLDER.sub("%s", call.sql)
            params = tuple(call.params[name] for name in _PLACEHOLDER.findall(call.sql))
        # Without the list, SQLAlchemy 1.4 takes a tuple of arrays for many sets of parameters.
        result = conn.exec_driver_sql(
            sql, [params] if params else None, execution_options={"no_parameters": not params}
        )
        results.append([tuple(row) for row in result] if call.returns_rows else [])
    return results


def _sqlalchemy_session(session: Any, calls: Sequence[SqlCall], needs_transaction: bool) -> list[Rows]:
    return _sqlalchemy(sessions.write_connection(session, atomic=needs_transaction), calls, needs_transaction)


async def _sqlalchemy_async(conn: Any, calls: Sequence[SqlCall], needs_transaction: bool) -> list[Rows]:
    # `run_sync` calls `run` with the underlying synchronous connection or session.
    results: list[Rows] = await conn.run_sync(run, calls, require_transaction=needs_transaction)
    return results


async def _asyncpg(conn: Any, calls: Sequence[SqlCall], needs_transaction: bool) -> list[Rows]:
    _require(conn.is_in_transaction() or not needs_transaction, "async with conn.transaction(): …")
    results: list[Rows] = []
    for call in calls:
        sql, params = _to_numbered_call(call)
        results.append([tuple(row) for row in await conn.fetch(sql, *params)])
    return results


def _to_numbered_call(call: SqlCall) -> tuple[str, tuple[Any, ...]]:
    """Return the SQL with $1, $2, … in place of %(name)s, and the parameters in that order."""
    sql, names = _number_placeholders(call.sql)
    return sql, tuple(call.params[name] for name in names)


@cache
def _number_placeholders(sql: str) -> tuple[str, tuple[str, ...]]:
    names = tuple(dict.fromkeys(_PLACEHOLDER.findall(sql)))
    return _PLACEHOLDER.sub(lambda match: f"${names.index(match[1]) + 1}", sql), names


_DRIVERS: Final[dict[tuple[str, str], Driver | str]] = {
    ("psycopg", "Connection"): _psycopg,
    ("psycopg", "AsyncConnection"): _psycopg_async,
    ("psycopg", "BaseCursor"): "connection",
    ("psycopg2", "connection"): _psycopg2,
    ("psycopg2", "cursor"): "connection",
    ("sqlalchemy", "Connection"): _sqlalchemy,
    ("sqlalchemy", "Session"): _sqlalchemy_session,
    ("sqlalchemy", "scoped_session"): "()",
    ("sqlalchemy", "AsyncConnection"): _sqlalchemy_async,
    ("sqlalchemy", "AsyncSession"): _sqlalchemy_async,
    ("sqlalchemy", "async_scoped_session"): "()",
    ("django", "BaseDatabaseWrapper"): _django,
    ("django", "ConnectionProxy"): _django,
    ("django", "CursorWrapper"): "db",
    ("asyncpg", "Connection"): _asyncpg,
    ("asyncpg", "PoolConnectionProxy"): _asyncpg,
}
"""The driver function for each (package, class name) of a connection.

For a wrapper, such as a cursor, the value is the name of the attribute that holds the connection, or "()" if calling
the wrapper returns it.
"""
