"""SQLAlchemy sessions: choose the connection that holds the application's changes, and make sure that it is committed.

A session has one database transaction for each engine that it uses, and commits them one after the other. With `binds`
or its own `get_bind` (read replicas, shards, Flask-SQLAlchemy), `session.connection()` may not be the one that writes.
This module imports SQLAlchemy only when the application passes a session, so it cannot check SQLAlchemy's private
attributes at import time. Instead, the first write raises `UnsupportedLibrary` if such an attribute is missing.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from typing import Any, Final

from relay.basics.private_api import private_api
from relay.basics.statements import statement
from relay.errors import UsageError

_CONNECTION_KEY: Final = "outbox_relay.connection"
"""Key in `session.info`: a session transaction, and the connection that was chosen for it."""
_REMEDY: Final = "pass the connection of your changes instead: session.connection(bind_arguments={'mapper': Order})"


def write_connection(session: Any, *, atomic: bool, default: Any = None) -> Any:
    """Return the connection of a `Session` on which the application writes.

    Args:
        atomic: raise `UsageError`, now or at commit, if the session also writes on another connection whose database
            has the schema "relay". A two-phase session is exempt.
        default: the bind to use if no such database has changes. Default: the session's bind for an INSERT.

    Raises:
        UsageError: no single connection can be chosen.
    """
    from sqlalchemy import event
    from sqlalchemy.orm import Session

    if not _binds(session) and getattr(session.get_bind, "__func__", None) is Session.get_bind:
        return session.connection()
    with private_api("sqlalchemy"):
        _ = session._flushing
    chosen_conn = _chosen_connection(session)
    # Request the connection on every write, because a connection joins the session's savepoint only on request.
    bind = chosen_conn or _choose_bind(session, default or _default_bind(session), atomic=atomic)
    conn = session.connection(bind_arguments={"bind": bind})
    # A two-phase commit keeps all the session's connections together.
    if atomic and not session.twophase:
        session.info[_CONNECTION_KEY] = session.get_transaction(), conn
        if not event.contains(session, "before_commit", _refuse_split_commit):
            listen(session, "before_commit", _refuse_split_commit)
    return conn


def listen(session: Any, name: str, listener: Callable[..., None]) -> None:
    """Add a listener to a session, even if the caller is a listener of the same event."""
    from sqlalchemy import event

    # Copy the listeners, because they must not change while SQLAlchemy iterates over them.
    with private_api("sqlalchemy"):
        dispatch = getattr(session.dispatch, name)
        if dispatch.listeners:
            dispatch.listeners = dispatch.listeners.copy()
    event.listen(session, name, listener)


def mark_changed(conn: Any) -> None:
    """Report a write on a `Connection` to zope.sqlalchemy, which rolls back a session unless it has seen a write."""
    zope = sys.modules.get("zope.sqlalchemy.datamanager")
    if zope is None:
        return
    # keyrefs() is a copy: other threads add their sessions meanwhile.
    with private_api("zope.sqlalchemy"):
        references = zope._SESSION_STATE.keyrefs()
    for reference in references:
        session = reference()
        if session is not None and conn in _connections(session):
            zope.mark_changed(session)


def _binds(session: Any) -> Any:
    return session.binds if hasattr(session, "binds") else session._Session__binds  # SQLAlchemy 1.4 hides them.


def _chosen_connection(session: Any) -> Any:
    """Return the connection that `write_connection` chose in the session's current transaction, or None."""
    transaction, conn = session.info.get(_CONNECTION_KEY, (None, None))
    return conn if transaction is session.get_transaction() else None


def _connections(session: Any) -> set[Any]:
    """Return the connections that the session's transaction has used so far."""
    transaction = session.get_transaction()
    with private_api("sqlalchemy"):
        return {entry[0] for entry in list(transaction._connections.values())} if transaction else set()


def _choose_bind(session: Any, default: Any, *, atomic: bool) -> Any:
    """Return the session's connection that has the application's changes, or else the bind `default`.

    Raises `UsageError` if neither exists, or if `atomic` is set and several connections with changes would commit
    separately.
    """
    pending_conns = _pending_connections(session)
    used_conns = _connections(session) | pending_conns
    if default is not None and all(conn.engine is default.engine for conn in used_conns):
        return default
    writing_conns = [conn for conn in used_conns if _writes_to_outbox_database(conn, has_changes=conn in pending_conns)]
    if len(writing_conns) == 1:
        return writing_conns[0]
    if writing_conns and atomic and not session.twophase:
        raise UsageError(
            f"this session writes on {len(writing_conns)} connections, which do not commit together: {_REMEDY}"
        )
    if default is None and not writing_conns:
        raise UsageError(f"this session has no default engine, and has not written on any connection yet: {_REMEDY}")
    return default or writing_conns[0]


def _default_bind(session: Any) -> Any:
    """Return the session's bind for an INSERT into relay.outbox. Fall back to its only bind, and then to None."""
    # An application's `get_bind` may raise anything for a statement without a mapper, as that of ShardedSession does.
    with suppress(Exception), _as_in_flush(session):
        if (bind := session.get_bind(clause=_outbox_insert())) is not None:
            return bind
    binds = set(_binds(session).values())
    return binds.pop() if len(binds) == 1 else None


def _pending_connections(session: Any) -> set[Any]:
    """Return the connections on which the next flush will write."""
    from sqlalchemy.orm import object_mapper

    instances = _pending_instances(session)
    with _as_in_flush(session):
        if session.connection_callable:
            return {
                session.connection_callable(object_mapper(instance).base_mapper, instance) for instance in instances
            }
        mappers = {object_mapper(instance).base_mapper for instance in instances}
        return {session.connection(bind_arguments={"mapper": mapper}) for mapper in mappers}


def _pending_binds(session: Any) -> list[Any]:
    """Return the known binds of the next flush. Nothing connects, so this also works for an asynchronous session."""
    from sqlalchemy.orm import object_mapper

    mappers = {object_mapper(instance).base_mapper for instance in _pending_instances(session)}
    # An application's `get_bind` may need the instance, as that of ShardedSession does.
    with suppress(Exception), _as_in_flush(session):
        return [session.get_bind(mapper=mapper) for mapper in mappers]
    return []


def _pending_instances(session: Any) -> list[Any]:
    return [*session.new, *session.deleted, *filter(session.is_modified, session.dirty)]


@contextmanager
def _as_in_flush(session: Any) -> Iterator[None]:
    """Make the session appear to be flushing, so that a custom `get_bind` returns its engine for writes."""
    was_flushing = session._flushing
    session._flushing = True
    try:
        yield
    finally:
        session._flushing = was_flushing


@cache
def _outbox_insert() -> Any:
    from sqlalchemy import MetaData, Table

    return Table("outbox", MetaData(), schema="relay").insert()


def _writes_to_outbox_database(conn: Any, *, has_changes: bool = False) -> bool:
    """Return True if the connection's database has the schema "relay", and its transaction has written or will write.

    `has_changes` says that the session has unflushed changes for this connection.
    """
    if conn.dialect.name != "postgresql":
        return False
    has_schema, has_written = conn.exec_driver_sql(statement("write/write/transaction_state")).one()
    return bool(has_schema and (has_written or has_changes))


def _refuse_split_commit(session: Any) -> None:
    """Refuse the commit of a session whose messages and other changes would not commit atomically.

    Flushes the session. Raises `UsageError` if it has written on a connection other than that of its messages, to a
    database with the schema "relay".
    """
    if (chosen_conn := _chosen_connection(session)) is None:
        return
    session.flush()
    if any(_writes_to_outbox_database(conn) for conn in _connections(session) - {chosen_conn}):
        raise UsageError(
            f"nothing was committed: this session has its changes and its message on different connections; {_REMEDY}"
        )
