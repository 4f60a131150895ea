"""Finds the thread in which Django runs the queries of asynchronous code. That thread has the transaction."""

import asyncio
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from inspect import signature
from typing import Any, Final

from relay.basics.private_api import private_api

_ATTRIBUTE: Final = "_outbox_connections"


def track_connections() -> None:
    """Record each thread's connections from now on, because Django exposes only those of the current thread."""
    from django.conf import settings
    from django.db import connections
    from django.db.backends.signals import connection_created

    _check_executors()
    connection_created.connect(_register_connection)
    if settings.configured and "settings" in vars(connections):  # The settings may still be loading.
        for connection in connections.all(initialized_only=True):
            _register_connection(connection)


def orm_thread(alias: str) -> tuple[Any, Any]:
    """Return the executor that runs the current coroutine's queries, and its connection. Either may be None."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return None, None
    from asgiref.sync import AsyncToSync, SyncToAsync

    executor: Any = getattr(AsyncToSync.executors, "current", None)
    if executor is not None:
        # A coroutine can outlive the call of `async_to_sync` that started it.
        thread = None if executor._broken else executor._work_thread
    else:
        request = SyncToAsync.thread_sensitive_context.get(None)
        executor = None if request is None else SyncToAsync.context_to_thread_executor.get(request)
        thread = next(iter(getattr(executor, "_threads", ())), None)
    if thread is threading.current_thread():
        return None, None
    reference = getattr(thread, _ATTRIBUTE, {}).get(alias)
    return executor, reference and reference()


def _check_executors() -> None:
    """Raise `UnsupportedLibrary` if `orm_thread` could not find an executor's thread."""
    with private_api("asgiref"):
        from asgiref.current_thread_executor import CurrentThreadExecutor
        from asgiref.sync import AsyncToSync, SyncToAsync

        # Newer versions take the enclosing executor.
        executor = CurrentThreadExecutor(*[None for _ in signature(CurrentThreadExecutor).parameters])
        _ = executor._broken, executor._work_thread, AsyncToSync.executors
        _ = SyncToAsync.thread_sensitive_context, SyncToAsync.context_to_thread_executor
    with private_api("Python"):
        _ = ThreadPoolExecutor()._threads


def _register_connection(connection: Any, **__: Any) -> None:
    with private_api("django"):  # Celery tasks and the send report track transactions with these attributes.
        _ = connection.savepoint_state, connection.needs_rollback, connection.atomic_blocks
    vars(threading.current_thread()).setdefault(_ATTRIBUTE, {})[connection.alias] = weakref.ref(connection)
