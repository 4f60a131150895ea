"""Chooses the transaction of SQLAlchemy that a task joins outside a `bind` block.

Any read begins a transaction, which the application may never commit. A task that joined it would be lost. So only a
transaction counts that has written, or that the application has begun explicitly. An explicit transaction that
has only read stops counting when its caller commits another one, because later tasks are about the committed data.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final

from relay.basics.private_api import private_api
from relay.basics.statements import statement
from relay.celery import references, tracking
from relay.celery.databases import is_alias
from relay.celery.joined import is_at_work
from relay.celery.pool import in_pool
from relay.celery.tracking import transaction_of
from relay.celery.waiting import server_has_changes
from relay.errors import UsageError
from relay.write.sessions import _binds, _connections, _default_bind, _pending_binds

_THIS_HOST: Final = ("localhost", "127.0.0.1", "::1")


def open_transactions() -> list[Any]:
    """Return the caller's sessions and connections, on any database, whose transaction counts.

    A session that earlier work has abandoned stays open until the garbage collector finds it, and a task that joined
    it would be lost. A collection is slow, so it is skipped if the application is seen to refer to all of them.
    """
    conns = _counting_transactions()
    if all(map(references.is_in_known_place, conns)):
        return conns
    del conns
    references.collect_garbage()
    conns = _counting_transactions()
    for conn in conns:
        references.remember_place(conn)
    return conns


def _counting_transactions() -> list[Any]:
    used = [] if in_pool.get() else tracking.used()
    sessions = [conn for conn in used if _is_session(conn)]
    if any(map(_has_just_committed, sessions)):
        return []
    connections = [conn for conn in used if not _is_session(conn) and _connection_counts(conn)]
    sessions = list(filter(_session_counts, sessions))
    # A session may run inside a connection's transaction. The two are then one transaction.
    for session in [*sessions]:
        outer_conns = [conn for conn in connections if conn in _binds_of(session)]
        if outer_conns and getattr(session, "join_transaction_mode", None) == "create_savepoint":
            connections = [conn for conn in connections if conn not in outer_conns]
        elif outer_conns:
            sessions.remove(session)
    return [*sessions, *connections]


def choose(database: Any) -> Any:
    """Return the session or connection that a task joins, or None. `database` is the setting `outbox_database`.

    Raises:
        UsageError: the caller has several transactions on that database, or has changes only on another database.
    """
    # In a test, the setting may be a connection. A task that joins nothing is written on it anyway.
    conns = [conn for conn in open_transactions() if conn is not database]
    candidates = [conn for conn in conns if bind_on(conn, database) is not None]
    if len(candidates) > 1:
        raise UsageError(
            f"this task is sent inside {len(candidates)} transactions of SQLAlchemy, and can join only one: "
            "send it in `with relay.celery.bind(session):`"
        )
    if not candidates and any(map(_has_written, conns)):
        raise UsageError(
            "this task would survive a rollback, because its transaction of SQLAlchemy is not on the engine or URL of "
            "outbox_database: send it after the commit. If that transaction's database has an outbox and a relay, "
            "send it in `with relay.celery.bind(session):`"
        )
    return candidates[0] if candidates else None


def _is_session(conn: Any) -> bool:
    return isinstance(conn, sys.modules["sqlalchemy.orm"].Session)


def _has_just_committed(session: Any) -> bool:
    """Return whether the session is calling its `after_commit` listeners, whose tasks are about committed data."""
    transaction = session.get_transaction()
    if transaction is None or not transaction_of(session).is_committing:
        return False
    with private_api("sqlalchemy"):
        has_committed = transaction._state.name == "COMMITTED"
    return has_committed and not any(conn.in_transaction() for conn in _connections(session))


def _connection_counts(conn: Any) -> bool:
    transaction = transaction_of(conn)
    if transaction.of_session or not conn.in_transaction() or _is_autocommit(conn):
        return False
    is_explicit = conn.in_nested_transaction() or (transaction.is_explicit and not transaction.has_seen_commit)
    return _has_written(conn) or (is_explicit and not _is_read_only(conn))


def _session_counts(session: Any) -> bool:
    transaction = session.get_transaction()
    # After a failed flush, the database has rolled back already.
    if transaction is None or not transaction.is_active:
        return False
    if not (_is_explicit(session) or _has_written(session)):
        return False
    if _all_binds(session, _is_autocommit):
        return False
    return _has_written(session) or not _all_binds(session, _is_read_only)


def _all_binds(session: Any, holds: Callable[[Any], bool]) -> bool:
    """Return whether a session has binds, and `holds` for all. Once it has connected, only its connections count."""
    results = map(holds, _connections(session) or _binds_of(session))
    return next(results, False) and all(results)


def _is_explicit(session: Any) -> bool:
    if session.in_nested_transaction():
        return True
    if transaction_of(session).has_seen_commit:
        return False
    if origin := getattr(session.get_transaction(), "origin", None):
        return bool(origin.name != "AUTOBEGIN")
    # SQLAlchemy 1.4 shows only a `with` block.
    return bool(session.autocommit or getattr(session, "_trans_context_manager", None))


def _has_written(conn: Any) -> bool:
    if not _is_session(conn):
        return transaction_of(conn).has_changed or (conn.dialect.name == "postgresql" and server_has_changes(conn))
    if conn.new or conn.deleted or any(map(conn.is_modified, conn.dirty)):
        return True
    return any(_has_written(own) for own in _connections(conn) if transaction_of(own).of_session)


def _is_autocommit(bind: Any) -> bool:
    if hasattr(bind, "in_transaction"):
        is_usable = not (bind.closed or bind.invalidated)
        return is_usable and getattr(bind.connection.dbapi_connection, "autocommit", None) is True
    # SQLAlchemy 2 has no public name for the level that was given to `create_engine`.
    levels = (getattr(bind.dialect, name, None) for name in ("_on_connect_isolation_level", "isolation_level"))
    level = bind.get_execution_options().get("isolation_level") or next(filter(None, levels), None)
    return level == "AUTOCOMMIT"


def _is_read_only(bind: Any) -> bool:
    """Return whether the transaction is known to refuse writes. It has nothing to roll back, and takes no task."""
    if bind.get_execution_options().get("postgresql_readonly"):
        return True
    if not hasattr(bind, "in_transaction") or bind.dialect.is_async or bind.closed or bind.invalidated:
        return False
    driver = bind.connection.dbapi_connection
    if is_at_work(driver):
        # If the connection is lost, the application learns that from its own next statement.
        with suppress(Exception), driver.cursor() as cursor:
            cursor.execute(statement("celery/celery/is_read_only"))
            return bool(cursor.rowcount)
    return False


def _binds_of(session: Any) -> Iterator[Any]:
    """Yield the engines and connections that a session uses or may use, beginning with its default."""
    yield from filter(None, [_default_bind(session), *_connections(session), *_binds(session).values()])
    # These come last, because finding them inspects every changed object, and a loop may send a task for each.
    yield from filter(None, _pending_binds(session))


def bind_on(conn: Any, database: Any) -> Any:
    """Return the engine or connection by which a session or a connection reaches `database`, or None."""
    from sqlalchemy.engine import URL, make_url

    binds = _binds_of(conn) if _is_session(conn) else [conn]
    if isinstance(database, str | URL):
        urls = [] if is_alias(database) else [make_url(database)]
    elif _is_session(database):
        urls = [bind.engine.url for bind in _binds_of(database)]
    else:
        urls = [database.engine.url] if hasattr(database, "engine") else []
    addresses = set(map(_address, urls))
    return next((bind for bind in binds if _address(bind.engine.url) in addresses), None)


def _address(url: Any) -> tuple[object, ...]:
    """Return what a URL says about its database, without the driver and the login."""
    host = url.query.get("host") or url.host
    port = url.query.get("port") or url.port or 5432
    name = url.query.get("dbname") or url.database
    # With `creator` or `connect_args`, the URL may name nothing. Only the same engine then has the same database.
    return url.get_backend_name(), "localhost" if host in _THIS_HOST else host, str(port), name or id(url)
