"""Gives each call of a handler or a hook its own Django connections, as a request has.

`sync_to_async`, and so `aget`, runs all queries of a process in one thread by default. Jobs that overlap would share
that thread's connection, with its tenant and its transaction. So each job gets a `ThreadSensitiveContext`.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from inspect import isawaitable
from typing import Any, Final

from sinks.local.django_connections import (
    DB_MODULE,
    SharedThreads,
    call_with_checks,
    check_connections,
    reset_connections,
    thread_connections,
)
from sinks.local.running import RUNNING, Interrupted

_idle_connections: Final[list[list[Any]]] = []
"""The connections that each ended `_OrmThread` has left open, as `CONN_MAX_AGE` asks. A new thread takes one entry, so
there are never more entries than jobs have run at once.
"""
_LEFTOVER_THREAD: Final = SharedThreads(1, "orm of leftover tasks")
"""Runs the queries of tasks that outlive their job. Nobody would close the connections of a thread of their own."""


def isolated(function: Callable[..., Any], *, is_async: bool = False, keeps_tenant: bool = False) -> Callable[..., Any]:
    """Wrap a handler or hook so that it gets working connections, which show nothing of any other call.

    With `keeps_tenant`, a tenant that a synchronous function activates stays active after the call.
    """
    if "django" not in sys.modules and find_spec("django") is None:
        return function

    def call(*arguments: object) -> Any:
        if is_async:
            result = function(*arguments)
        else:
            result = call_with_checks(_call_with_orm_thread, function, *arguments, keeps_tenant=keeps_tenant)
        if result is None or DB_MODULE not in sys.modules or not isawaitable(result):
            return result
        return _await_with_orm_thread(result)

    return call


def _call_with_orm_thread[T](function: Callable[..., T], *arguments: object) -> T:
    """Call a synchronous function. It needs the thread if it runs async code with `asyncio.run`."""
    if DB_MODULE not in sys.modules:
        return function(*arguments)
    thread = _OrmThread()
    try:
        return function(*arguments)
    finally:
        # The function has ended, so a late interrupt must not change its outcome.
        with suppress(Interrupted):
            if (cleanup := thread.end()) is not None:
                cleanup.exception()


async def _await_with_orm_thread[T](work: Awaitable[T]) -> T:
    thread = _OrmThread()
    try:
        return await work
    finally:
        # The job keeps its slot until its connections are free, so `concurrency` limits their number.
        if (cleanup := thread.end()) is not None:
            with suppress(Exception, asyncio.CancelledError):
                await asyncio.shield(asyncio.wrap_future(cleanup))


class _OrmThread(ThreadPoolExecutor):
    """The thread for `sync_to_async` in the current context, until `end`. It starts at its first call.

    `async with ThreadSensitiveContext()` is not enough. It closes no connection, and some versions of asgiref block the
    event loop until the thread has ended.
    """

    def __init__(self) -> None:
        super().__init__(1, "orm")
        asgiref = import_module("asgiref.sync")
        self._is_used = False
        self._executors = asgiref.SyncToAsync.context_to_thread_executor
        self._context = asgiref.ThreadSensitiveContext()
        self._executors[self._context] = self
        self._token = asgiref.SyncToAsync.thread_sensitive_context.set(self._context)

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        if not self._is_used:
            self._is_used = True
            super().submit(_take_idle_connections)
        return super().submit(fn, *args, **kwargs)

    def end(self) -> Future[None] | None:
        """Let the thread free its connections and exit. Return that work, if the caller should wait for it."""
        self._executors[self._context] = _LEFTOVER_THREAD
        with suppress(ValueError):  # Python closes an abandoned coroutine in another context.
            self._token.var.reset(self._token)
        if not self._is_used:
            return None
        try:
            cleanup = super().submit(_free_connections)
        except RuntimeError:  # Python is exiting.
            return None
        finally:
            self.shutdown(wait=False)
        # The thread of an interrupted job may wait for a subprocess, which the relay ends only after the handler.
        running = RUNNING.get()
        return None if running is not None and running.is_interrupted else cleanup


def _take_idle_connections() -> None:
    with suppress(IndexError):
        for connection in _idle_connections.pop():
            sys.modules[DB_MODULE].connections[connection.alias] = connection
    check_connections()


def _free_connections() -> None:
    reset_connections()
    open_connections = [connection for connection in thread_connections() if connection.connection is not None]
    for connection in open_connections:
        if not connection.allow_thread_sharing:
            connection.inc_thread_sharing()
    if open_connections:
        _idle_connections.append(open_connections)
