"""Finds the transaction that a task joins, and writes the task at once if there is none."""

import asyncio
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from contextvars import ContextVar, Token, copy_context
from functools import cache, partial
from inspect import iscoroutinefunction
from typing import Any, Final

from relay.celery import tracking, unbound, waiting
from relay.celery.bypasses import log
from relay.celery.databases import database_of, is_alias, uses_django
from relay.celery.joined import DjangoTasks, PsycopgTasks, Tasks, is_in_transaction, watch_for_end
from relay.celery.pool import in_pool
from relay.celery.sends import Send, send_standalone, timeout_of
from relay.errors import UsageError
from relay.write.connections import resolve
from relay.write.django_threads import orm_thread
from relay.write.django_transactions import refuse_other_transaction

_ATTRIBUTE: Final = "_outbox_tasks"
_CLASSES: Final[dict[tuple[str, str], type[Tasks]]] = {
    ("django", "BaseDatabaseWrapper"): DjangoTasks,
    ("sqlalchemy", "Session"): waiting.SessionTasks,
    ("sqlalchemy", "Connection"): waiting.ConnectionTasks,
    ("psycopg", "Connection"): PsycopgTasks,
}
_binding: Final[ContextVar[bind | None]] = ContextVar("outbox_binding", default=None)
awaiting_line: Final[ContextVar[tuple[str, int] | None]] = ContextVar("outbox_awaiting_line", default=None)
"""The file and line that await the send in this thread, for the send report."""


class bind:
    """A block, for `with` or `async with`, whose tasks join the transaction of `conn`.

    `conn` is a session or connection of SQLAlchemy, also an asynchronous or scoped one; a synchronous connection of
    psycopg; or the alias of one of Django's databases. The block begins and commits nothing.

    Raises:
        UsageError: `conn` is none of these.
    """

    _token: Token[bind | None]

    def __init__(self, conn: Any) -> None:
        self._target = conn
        self.conn: Any = None
        """The bound connection. It is reset to None on exit, because an asyncio task can outlive the block."""
        self._outer: bind | None = None
        self._has_committed = False
        """True if any SQLAlchemy connection has committed in the block. Later tasks may refer to that data."""
        self._has_ended: Callable[[], bool] | None = None
        """For psycopg2, returns whether a transaction has ended in the block."""

    def __enter__(self) -> Any:
        if iscoroutinefunction(getattr(_unwrap(self._target), "execute", None)):
            raise UsageError("bind: `delay` cannot await this connection; with asyncio, bind one of SQLAlchemy")
        tasks = tasks_of(self._target)
        outer = _binding.get()
        self._outer = outer if outer and outer.conn is not None else None
        self._has_committed = False
        if self._outer is None or self._outer.conn is not self._target:
            tasks.enter()
            self._has_ended = watch_for_end(tasks.conn) if type(tasks) is Tasks else None
        else:
            self._has_ended = self._outer._has_ended
        self._token = _binding.set(self)
        self.conn = self._target
        return self._target

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type:
            tasks = tasks_of(self._target)
            if isinstance(tasks, waiting.SessionTasks):
                tasks.fail()
        self.conn = None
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


async def asend(signature: Any, **options: Any) -> Any:
    """Send a task or a workflow from asynchronous code, and return its result object: `await asend(add.s(1, 2))`.

    The task joins the transaction that the ORM's queries would join here. If no transaction is open, the task is
    written without blocking the event loop. The options are the same as for `apply_async`.
    """
    if not hasattr(signature, "apply_async"):
        raise UsageError(f"asend: expected a signature, such as task.s(1), got {type(signature).__name__}")
    send = partial(signature.apply_async, **options)
    conn = bound()
    tasks = None if conn is None else tasks_of(conn)
    with_django = uses_django() if tasks is None else isinstance(tasks, DjangoTasks)
    if tasks and not with_django and tasks.is_open():
        return send()
    if tasks is None and unbound.open_transactions():  # Another thread would not find them.
        return send()
    # Keep only a Django binding, because a scoped session would resolve to a different session in another thread.
    binding_token = _binding.set(_binding.get() if with_django else None)
    caller = sys._getframe(1)
    line_token = awaiting_line.set((caller.f_code.co_filename, caller.f_lineno))
    try:
        if not with_django:
            return await asyncio.to_thread(send)
        from asgiref.sync import sync_to_async

        return await sync_to_async(send)()
    finally:
        _binding.reset(binding_token)
        awaiting_line.reset(line_token)


def bound() -> Any:
    """Return the connection, session or alias of the enclosing `bind` block, or None."""
    binding = _binding.get()
    return None if binding is None else binding.conn


def current(app: Any) -> Any:
    """Return the target of the enclosing `bind` block, or else the application's database."""
    conn = bound()
    return database_of(app) if conn is None else conn


def standalone_database(app: Any) -> Any:
    """Return the alias, URL or engine for a write outside a transaction."""
    conn = bound()
    return conn if is_alias(conn) else database_of(app)


def write(app: Any, sends: Sequence[Send], *, standalone: bool) -> None:
    """Write tasks in the current transaction. If none is open, or if `standalone` is set, commit them separately.

    Raises:
        Unreachable: see `send_standalone`.
        UsageError: the caller has a transaction that the tasks cannot join.
    """
    if standalone:
        send_standalone(sends)
        return
    conn = current(app)
    if is_alias(conn):
        _refuse_other_django_transaction(conn)
    tasks = _tasks_to_join(app)
    if tasks is None and bound() is None and not is_alias(conn):
        _refuse_other_django_transaction(None)
    if tasks:
        if outbox_sends := [send for send in sends if not send.bypass_reason]:
            tasks.add(outbox_sends)
        if broker_sends := [send for send in sends if send.bypass_reason]:
            tasks.send_after_commit(broker_sends)
    elif not _write_in_orm_thread(app, sends):
        send_standalone(sends)


def in_transaction(app: Any) -> Tasks | None:
    """Return the tasks of the caller's transaction that a task would join now; None if it would join none."""
    try:
        return _tasks_to_join(app)
    except UsageError:
        return None


def _tasks_to_join(app: Any) -> Tasks | None:
    """As `in_transaction`, but raise `UsageError` if a task would escape a transaction of SQLAlchemy."""
    conn = current(app)
    if is_alias(conn) or conn is not app.conf.get("outbox_database"):
        tasks = tasks_of(conn)
        if tasks.is_open():
            return tasks
    if bound() is not None:
        return None
    if (chosen_conn := unbound.choose(conn)) is None:
        return None
    tasks = tasks_of(chosen_conn)
    if isinstance(tasks, waiting.SessionTasks):
        tasks.outbox_bind = unbound.bind_on(chosen_conn, conn)
    return tasks


def _refuse_other_django_transaction(alias: str | None) -> None:
    if uses_django() and "django.db" in sys.modules:
        refuse_other_transaction(alias, "send it in `with relay.celery.bind({}):`")


def tasks_of(conn: Any) -> Tasks:
    """Return the tasks of anything that `bind` accepts."""
    owner = _unwrap(conn)
    tasks: Tasks = getattr(owner, _ATTRIBUTE, None) or _new_tasks(owner)
    binding = _binding.get()
    if binding and binding.conn is conn:
        # The block remembers the commit, because a scoped session may have been replaced since.
        if binding._has_committed:
            tasks.committed = True
        elif binding._has_ended is not None:
            tasks.committed = binding._has_ended()
    return tasks


def _unwrap(conn: Any) -> Any:
    """Return the synchronous session or connection behind a wrapper."""
    if is_alias(conn) and uses_django():
        import django.db  # noqa: F401 - `resolve` looks for it
    conn = resolve(conn)
    if type(conn).__name__ == "ConnectionProxy":
        conn = resolve(conn.alias)
    return getattr(conn, "sync_session", None) or getattr(conn, "sync_connection", None) or conn


def _new_tasks(owner: Any) -> Tasks:
    for cls in type(owner).__mro__:
        library = cls.__module__.partition(".")[0]
        if tasks_class := _CLASSES.get((library, cls.__name__)):
            if library == "sqlalchemy":
                _observe_commits()
            tasks = tasks_class(owner)
            setattr(owner, _ATTRIBUTE, tasks)
            return tasks
    return Tasks(owner)


@cache
def _observe_commits() -> None:
    from sqlalchemy import event
    from sqlalchemy.engine import Engine

    tracking.start()
    event.listen(Engine, "commit", _note_commit)


def _note_commit(_: object) -> None:
    binding = None if in_pool.get() else _binding.get()
    while binding:
        binding._has_committed = True
        binding = binding._outer


def _write_in_orm_thread(app: Any, sends: Sequence[Send]) -> bool:
    """Write a coroutine's tasks in the transaction of its Django queries. Return False if no transaction is open."""
    alias = current(app)
    if not is_alias(alias):
        return False
    executor, conn = orm_thread(alias)
    if executor is None or conn is None or not is_in_transaction(conn):
        return False
    future = executor.submit(copy_context().run, partial(write, app, sends, standalone=False))
    if wait([future], timeout_of(app)).done:
        future.result()
    else:
        # Stop waiting, because the ORM's thread may itself be waiting for this event loop. That thread still writes the
        # tasks before it leaves the transaction.
        future.add_done_callback(_log_failure)
    return True


def _log_failure(future: Future[None]) -> None:
    if error := future.exception():
        text = "a coroutine's task was not written (%s). Send it with `await asend(…)` to get this error"
        log.error(text, type(error).__name__, extra={"code": "tasks_dropped"})
