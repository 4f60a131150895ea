"""Looks after Django's database connections around an application's functions, as Django does around a request.

Django keeps one connection for each thread, and replaces a lost or expired connection only when a request begins or
ends. A job is not a request, so its thread would keep a lost connection forever.

This module never loads Django itself. The application may import Django at any time, even in a job. So each call checks
again whether `django.db` has been imported.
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
from sinks.local.tenants import active_tenants, restore_tenants

P = ParamSpec("P")
T = TypeVar("T")
_DB_MODULE: Final = "django.db"
"""Django may be installed but not used. Until the application imports `django.db`, the only cost for a job is a look-up
of this name in `sys.modules`.
"""


def with_healthy_connections(
    function: Callable[..., Any], *, is_async: bool = False, keeps_tenant: bool = False
) -> Callable[..., Any]:
    """Wrap a handler or hook so that it never gets a lost connection, and leaves no expired connection or open
    transaction behind.

    With `keeps_tenant`, a tenant that a synchronous function activates stays active after the call.
    """
    if not _has_django():
        return function

    def call(*arguments: object) -> Any:
        result = (
            function(*arguments) if is_async else _call_with_checks(function, *arguments, keeps_tenant=keeps_tenant)
        )
        if result is None or _DB_MODULE not in sys.modules or not isawaitable(result):
            return result
        return _ORM_THREAD.run_with_checks(result)

    return call


def default_executor() -> ThreadPoolExecutor:
    """Return the threads for an event loop's `asyncio.to_thread`, each of which may get a connection of its own."""
    executor_class = _ConnectionCheckingExecutor if _has_django() else ThreadPoolExecutor
    return executor_class(thread_name_prefix="asyncio")


def check_pooled_connections() -> None:
    """Check each connection that Django takes from its pool. Django itself does so only with `CONN_HEALTH_CHECKS`."""
    if _DB_MODULE in sys.modules:
        import_module("django.db.backends.signals").connection_created.connect(_replace_if_lost)


def _replace_if_lost(connection: Any, **_: Any) -> None:
    pool = None if connection.settings_dict["CONN_HEALTH_CHECKS"] else _pool(connection)
    if pool and not connection.is_usable():
        connection.close()
        pool.check()  # The pool's other connections are probably lost too.
        connection.connect()


def _pool(connection: Any) -> Any:
    return getattr(connection, "pool", None) if connection.vendor == "postgresql" else None


class _ConnectionCheckingExecutor(ThreadPoolExecutor):
    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        return super().submit(_call_with_checks, partial(fn, *args, **kwargs))


class _OrmThread:
    """The one thread in which `sync_to_async`, and so `aget`, runs the queries of all async functions of a process."""

    def __init__(self) -> None:
        self._running_jobs = 0
        self._queued_checks: set[bool] = set()
        """The `may_close` argument of each queued call of `_check_connections` that has not started. One queued call
        for each value is enough, however many jobs request a check.
        """
        self._tasks: set[asyncio.Task[None]] = set()

    async def run_with_checks(self, work: Awaitable[T]) -> T:
        self._queue_check()
        self._running_jobs += 1
        try:
            if self._queued_checks:
                await _let_tasks_start(work)
            return await work
        finally:
            self._running_jobs -= 1
            self._queue_check()

    def _queue_check(self) -> None:
        # All async jobs share this thread's connections. Closing a working connection would end a cursor that another
        # job has open, for example in `aiterator`. So that is allowed only while no async job runs.
        may_close = not self._running_jobs
        if may_close not in self._queued_checks and _connection_handler() is not None:
            self._queued_checks.add(may_close)
            check = sys.modules["asgiref.sync"].sync_to_async(self._check_connections)(may_close)
            # The thread runs its calls in the order of their arrival. So the check runs before the job's queries, and
            # the job need not await the check.
            task = asyncio.create_task(check, context=Context())
            self._tasks.add(task)
            task.add_done_callback(partial(self._on_check_done, may_close))

    def _check_connections(self, may_close: bool) -> None:
        self._queued_checks.discard(may_close)
        in_transaction = _check_connections(may_close=may_close)
        if may_close:
            _discard(in_transaction)
            restore_tenants({})

    def _on_check_done(self, may_close: bool, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        # The check may never have run: a job may cancel all asyncio tasks, and the thread refuses work while Python
        # exits. Forget such a check, so that the next job can queue a new one.
        if task.cancelled() or task.exception():
            self._queued_checks.discard(may_close)


async def _let_tasks_start(work: Awaitable[Any]) -> None:
    """Yield to the event loop once, so that a new check of the connections reaches the thread before the job's queries.

    If the job is cancelled meanwhile, its coroutine `work` is closed without having started.
    """
    try:
        await asyncio.sleep(0)
    except asyncio.CancelledError:
        if iscoroutine(work):
            work.close()
        raise


_ORM_THREAD: Final = _OrmThread()


def _call_with_checks(function: Callable[..., T], *arguments: object, keeps_tenant: bool = False) -> T:
    if _DB_MODULE in sys.modules:
        caller_transactions = _check_connections()
        tenants = active_tenants()
    else:
        caller_transactions = []
        tenants = {}
    try:
        return function(*arguments)
    finally:
        if _DB_MODULE in sys.modules:
            # The function has ended, so a late interrupt must not change its outcome.
            with suppress(Interrupted):
                _discard(set(_check_connections()).difference(caller_transactions))
                if not keeps_tenant:
                    restore_tenants(tenants)


def _check_connections(*, may_close: bool = True) -> list[str]:
    """Close this thread's broken and old connections, and have the others checked before their next use.

    Connections inside `atomic` are left alone, and their aliases are returned.
    """
    if (handler := _connection_handler()) is None:
        return []
    in_transaction = []
    for connection in handler.all(initialized_only=True):
        if connection.in_atomic_block:
            in_transaction.append(connection.alias)
            continue
        with suppress(Exception):  # An error while closing must not fail the job.
            if may_close:
                connection.close_if_unusable_or_obsolete()
            elif connection.connection is not None and _pool(connection) and not connection.is_usable():
                # Django's health check, which is switched on below, skips a connection from a pool. So close such a
                # connection here if it is lost.
                connection.close()
        # Have Django check the connection before its next use, even if CONN_HEALTH_CHECKS is off. Otherwise a
        # connection that was lost while idle would fail the next job, and cost that job an attempt.
        connection.health_check_enabled = True
        connection.health_check_done = False
    return in_transaction


def _discard(aliases: Collection[str]) -> None:
    """Close and forget the connections with these aliases, which rolls back their open transactions.

    A function can leave a transaction open, for example when it is interrupted. Later jobs of the thread would join
    that transaction, and their changes would never be committed.
    """
    for alias in aliases:
        handler = _connection_handler()
        with suppress(Exception):
            handler[alias].close()
        del handler[alias]  # Django never reopens a connection that was closed inside `atomic`.


def _connection_handler() -> Any:
    """Return `django.db.connections`; None until the application has used it."""
    handler = getattr(sys.modules.get(_DB_MODULE), "connections", None)
    return handler if handler is not None and "settings" in vars(handler) else None


def _has_django() -> bool:
    return "django" in sys.modules or find_spec("django") is not None
