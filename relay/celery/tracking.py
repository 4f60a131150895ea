"""Records which transactions of SQLAlchemy each caller has used. SQLAlchemy has no notion of a current session.

A caller is a thread, a greenlet, an asyncio task or one call in a thread pool, within one `contextvars` context. The
context alone is not enough, because a new task inherits it. The thread alone is not enough either, because a server's
threads take turns with requests whose transactions are still open.

The listeners run for every statement of the process, so they only take notes. `unbound.py` evaluates the notes.
"""

import asyncio
import re
import sys
import threading
from concurrent.futures import thread as thread_pools
from contextvars import ContextVar, Token
from functools import cache, wraps
from importlib.util import find_spec
from types import FrameType
from typing import Any, Final
from weakref import WeakSet, ref

from relay.basics.private_api import private_api

CHANGE: Final = re.compile(
    r"(?:\s|--[^\n]*+|/\*.*?\*/)*+(?:with\b.*?[()]\s*+)?(?:insert|update|delete|merge|truncate)\b",
    re.IGNORECASE | re.DOTALL,
)
"""Matches a statement that changes rows, also behind comments or in a WITH."""
_ATTRIBUTE: Final = "_outbox_transaction"

with private_api("Python"):
    _POOL_LOOP: Final = thread_pools._worker
    _POOL_CALL: Final = thread_pools._WorkItem.run.__code__


class Transaction:
    """The notes on the latest transaction of a session or a connection. They are replaced when the next one begins."""

    def __init__(self, conn: Any) -> None:
        self.conn = ref(conn)  # A cycle would keep a connection that nobody closes from returning to its pool.
        self.is_explicit = False
        """True if `begin()` of a connection has begun it. A session knows that itself."""
        self.has_changed = False
        """True if a statement of a connection has looked like a change."""
        self.of_session: Transaction | None = None
        """For a connection, the transaction of the session that will commit it, if any."""
        self.is_committing = False
        """True from the start of a session's commit."""
        self.has_seen_commit = False
        """True if its caller has committed changes in another transaction since this one began."""


class _ModifiedObjects(set[Any]):
    """Replaces a session's set of modified objects. No event reports a change of an attribute of any class."""

    transaction: Transaction

    def add(self, state: Any) -> None:
        super().add(state)
        _note_use(self.transaction)


class _Caller:
    def __init__(self, runner: object) -> None:
        self.runner = ref(runner)
        self.transactions: WeakSet[Transaction] = WeakSet()


_caller: Final[ContextVar[_Caller | None]] = ContextVar("outbox_caller", default=None)


@cache
def start() -> None:
    """Listen to all engines and sessions from now on, if SQLAlchemy is installed."""
    if not find_spec("sqlalchemy"):
        return
    from sqlalchemy import event
    from sqlalchemy.engine import Connection, Engine
    from sqlalchemy.orm import Session

    event.listen(Engine, "begin", _on_begin)
    event.listen(Engine, "begin_twophase", _on_begin)
    event.listen(Engine, "before_cursor_execute", _on_statement)
    event.listen(Engine, "commit", _on_connection_commit)
    event.listen(Session, "after_transaction_create", _on_session_begin)
    event.listen(Session, "after_begin", _on_session_connect)
    event.listen(Session, "transient_to_pending", _on_add)
    event.listen(Session, "before_commit", _on_commit)
    # SQLAlchemy's events do not show whether a connection's transaction began implicitly or by `begin()`.
    with private_api("sqlalchemy"):
        Connection._autobegin = _noting_autobegin(Connection._autobegin)  # type: ignore[method-assign]
        # No event reports a deletion before its flush.
        Session._delete_impl = _noting_use(Session._delete_impl)  # type: ignore[method-assign]


def used() -> list[Any]:
    """Return the sessions and connections whose latest transaction the caller has used. It may have ended."""
    if (caller := _current_caller()) is None:
        return []
    conns = [(transaction.conn(), transaction) for transaction in caller.transactions]
    # The notes on an earlier transaction live on while something refers to its connection.
    return [conn for conn, transaction in conns if conn is not None and transaction_of(conn) is transaction]


def transaction_of(conn: Any) -> Transaction:
    """Return the notes on a session or a connection. They are blank if its transaction began before `start`."""
    transaction: Transaction = getattr(conn, _ATTRIBUTE, None) or _new_transaction(conn)
    return transaction


def forget() -> Token[_Caller | None]:
    """Begin a new caller, which has nothing to do with the transactions that earlier work has left open."""
    return _caller.set(None)


def _current_caller() -> _Caller | None:
    caller = _caller.get()
    return caller if caller is not None and caller.runner() is _runner() else None


def _runner() -> object:
    """Return the asyncio task, the greenlet, the call in a thread pool, or else the thread that is running."""
    # The task comes first, because SQLAlchemy runs each awaited call in a new greenlet.
    if (loop := asyncio._get_running_loop()) and (task := asyncio.current_task(loop)):
        return task
    # Another thread may still be importing that module.
    if current_greenlet := getattr(sys.modules.get("greenlet"), "getcurrent", None):
        greenlet = current_greenlet()
        if greenlet.parent is not None:
            return greenlet
    thread = threading.current_thread()
    is_in_pool = getattr(thread, "_target", None) is _POOL_LOOP
    return (is_in_pool and _pool_call()) or thread


def _pool_call() -> object:
    """Return the running call of a `ThreadPoolExecutor`. All calls in one of its threads share a context."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code is not _POOL_CALL:
        frame = frame.f_back
    return None if frame is None else frame.f_locals["self"]


def _new_transaction(conn: Any) -> Transaction:
    transaction = Transaction(conn)
    setattr(conn, _ATTRIBUTE, transaction)
    return transaction


def _note_use(transaction: Transaction) -> None:
    if (caller := _current_caller()) is None:
        caller = _Caller(_runner())
        _caller.set(caller)
    caller.transactions.add(transaction)
    if transaction.of_session:
        caller.transactions.add(transaction.of_session)


def _on_begin(conn: Any, *_: object) -> None:
    transaction = _new_transaction(conn)
    transaction.is_explicit = True
    _note_use(transaction)


def _noting_autobegin(autobegin: Any) -> Any:
    @wraps(autobegin)
    def _autobegin(conn: Any) -> None:
        was_open = conn.in_transaction()
        autobegin(conn)
        if not was_open and conn.in_transaction():
            transaction_of(conn).is_explicit = False

    return _autobegin


def _noting_use(method: Any) -> Any:
    @wraps(method)
    def call(session: Any, *args: Any, **kwargs: Any) -> None:
        method(session, *args, **kwargs)
        _note_use(transaction_of(session))

    return call


def _on_statement(conn: Any, cursor: Any, sql: str, *_: object) -> None:
    transaction = transaction_of(conn)
    if not transaction.has_changed and CHANGE.match(sql):
        transaction.has_changed = True
    _note_use(transaction)


def _on_connection_commit(conn: Any) -> None:
    if transaction_of(conn).has_changed and (caller := _current_caller()):
        for transaction in caller.transactions:
            transaction.has_seen_commit = True


def _on_session_begin(session: Any, session_transaction: Any) -> None:
    if session_transaction.parent is not None:
        return
    transaction = _new_transaction(session)
    _note_use(transaction)
    with private_api("sqlalchemy"):
        modified = _ModifiedObjects(session.identity_map._modified)
    modified.transaction = transaction
    session.identity_map._modified = modified


def _on_session_connect(session: Any, session_transaction: Any, conn: Any) -> None:
    if session_transaction.parent is not None:
        return
    with private_api("sqlalchemy"):
        _, conn_transaction, session_commits, _ = session_transaction._connections[conn]
    transaction = transaction_of(conn)
    if session_commits and conn_transaction is conn.get_transaction():
        transaction.of_session = transaction_of(session)
    _note_use(transaction)


def _on_add(session: Any, _: object) -> None:
    _note_use(transaction_of(session))


def _on_commit(session: Any) -> None:
    if not session.in_nested_transaction():
        transaction = transaction_of(session)
        transaction.is_committing = True
        _note_use(transaction)
