"""Finds the thread in which Django runs the queries of asynchronous code. That thread has the transaction."""

from __future__ import annotations

import asyncio
import threading
import weakref
from typing import Any, Final

_ATTRIBUTE: Final = "_outbox_connections"


def track_connections() -> None:
    """Note the connections of each thread from now on. Django shows a thread only its own."""
    from django.conf import settings
    from django.db import connections
    from django.db.backends.signals import connection_created

    connection_created.connect(_note)
    if settings.configured and "settings" in vars(connections):  # The settings may still be loading.
        for connection in connections.all(initialized_only=True):
            _note(connection)


def orm_thread(alias: str) -> tuple[Any, Any]:
    """Return the executor of the running coroutine's queries and its connection; None for each that is missing."""
    if asyncio._get_running_loop() is None:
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


def _note(connection: Any, **_: Any) -> None:
    vars(threading.current_thread()).setdefault(_ATTRIBUTE, {})[connection.alias] = weakref.ref(connection)
