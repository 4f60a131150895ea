"""Looks after Django's database connections around an application's functions, as Django does around a request.

Django keeps one connection for each thread, and replaces a lost or old one only when a request begins or ends. A job is
no request, so its thread would keep a lost connection for good.

Nothing here imports Django. The application may do that at any time, even in a job, so each call looks anew.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Collection
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from inspect import isawaitable, iscoroutine
from typing import Any, Final, ParamSpec, TypeVar

from sinks.local.running import Interrupted

P = ParamSpec("P")
T = TypeVar("T")
_DB: Final = "django.db"
"""Until this module is imported, a job pays only for a look-up: Django may be installed and not used."""


def with_sound_connections(function: Callable[..., Any], *, is_async: bool = False) -> Callable[..., Any]:
    """Return a handler or hook that gets no lost connection, and leaves none that is too old or in a transaction."""
    if not _has_django():
        return function

    def call(*arguments: object) -> Any:
        result = function(*arguments) if is_async else _call(function, *arguments)
        if result is None or _DB not in sys.modules or not isawaitable(result):
            return result
        return _ORM_THREAD.around(result)

    return call


def default_executor() -> ThreadPoolExecutor:
    """Return the threads for an event loop's `asyncio.to_thread`, each of which may get a connection of its own."""
    return (_Threads if _has_django() else ThreadPoolExecutor)(thread_name_prefix="asyncio")


def check_pooled_connections() -> None:
    """Check each connection that Django takes from its pool. Django itself does so only with `CONN_HEALTH_CHECKS`."""
    if _DB in sys.modules:
        import_module("django.db.backends.signals").connection_created.connect(_replace_if_lost)


def _replace_if_lost(connection: Any, **_: Any) -> None:
    pool = None if connection.settings_dict["CONN_HEALTH_CHECKS"] else _pool(connection)
    if pool and not connection.is_usable():
        connection.close()
        pool.check()  # The others are probably lost too.
        connection.connect()


def _pool(connection: Any) -> Any:
    return getattr(connection, "pool", None) if connection.vendor == "postgresql" else None


class _Threads(ThreadPoolExecutor):
    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        return super().submit(_call, partial(fn, *args, **kwargs))


class _OrmThread:
    """The one thread in which `sync_to_async`, and so `aget`, runs the queries of all async functions of a process."""

    def __init__(self) -> None:
        self._users = 0
        self._queued: set[bool] = set()
        """The reviews that wait for the thread, by `may_close`. One of each is enough, however many jobs ask."""
        self._tasks: set[asyncio.Task[None]] = set()

    async def around(self, work: Awaitable[T]) -> T:
        self._queue_review()
        self._users += 1
        try:
            if self._queued:
                await _let_tasks_start(work)
            return await work
        finally:
            self._users -= 1
            self._queue_review()

    def _queue_review(self) -> None:
        # Closing the connection would end the open cursor of another job, as of `aiterator`.
        may_close = not self._users
        if may_close not in self._queued and _handler() is not None:
            self._queued.add(may_close)
            review = sys.modules["asgiref.sync"].sync_to_async(self._review)(may_close)
            # The thread works in order, so a job need not wait for this.
            task = asyncio.create_task(review, context=Context())
            self._tasks.add(task)
            task.add_done_callback(partial(self._forget, may_close))

    def _review(self, may_close: bool) -> None:
        self._queued.discard(may_close)
        in_transaction = _review(may_close=may_close)
        if may_close:
            _discard(in_transaction)

    def _forget(self, may_close: bool, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        # A job may cancel all tasks, and the thread refuses work while Python exits.
        if task.cancelled() or task.exception():
            self._queued.discard(may_close)


async def _let_tasks_start(work: Awaitable[Any]) -> None:
    """Give the loop's new tasks their first step. If the job is stopped meanwhile, its `work` never starts."""
    try:
        await asyncio.sleep(0)
    except asyncio.CancelledError:
        if iscoroutine(work):
            work.close()
        raise


_ORM_THREAD: Final = _OrmThread()


def _call(function: Callable[..., T], *arguments: object) -> T:
    of_caller = _review() if _DB in sys.modules else ()
    try:
        return function(*arguments)
    finally:
        if _DB in sys.modules:
            # The function has ended, so a late interrupt must not change its outcome.
            with suppress(Interrupted):
                _discard(set(_review()).difference(of_caller))


def _review(*, may_close: bool = True) -> list[str]:
    """Close this thread's broken and old connections, and have the others checked before their next use.

    Returns the aliases of those that are inside `atomic`, which are left alone.
    """
    if (handler := _handler()) is None:
        return []
    in_transaction = []
    for connection in handler.all(initialized_only=True):
        if connection.in_atomic_block:
            in_transaction.append(connection.alias)
            continue
        with suppress(Exception):  # A failure to close is no failure of the job.
            if may_close:
                connection.close_if_unusable_or_obsolete()
            elif connection.connection is not None and _pool(connection) and not connection.is_usable():
                connection.close()  # Django's check below skips a connection from a pool.
        # Also without CONN_HEALTH_CHECKS: a connection that was lost while idle would cost a job an attempt.
        connection.health_check_enabled, connection.health_check_done = True, False
    return in_transaction


def _discard(aliases: Collection[str]) -> None:
    """Roll back what a function has left open, as after an interrupt. Later jobs would join it, and never commit."""
    for alias in aliases:
        handler = _handler()
        with suppress(Exception):
            handler[alias].close()
        del handler[alias]  # Django never reopens a connection that was closed inside `atomic`.


def _handler() -> Any:
    """Return `django.db.connections`; None until the application has used it."""
    handler = getattr(sys.modules.get(_DB), "connections", None)
    return handler if handler is not None and "settings" in vars(handler) else None


def _has_django() -> bool:
    return "django" in sys.modules or find_spec("django") is not None
