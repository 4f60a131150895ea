"""Looks after a thread's Django connections around an application's function, as Django does around a request.

Django keeps one connection for each thread, and replaces a lost or expired connection only when a request begins or
ends. A job is not a request, so its thread would keep a lost connection forever.

This module never loads Django itself. The application may import Django at any time, even in a job. So each call checks
again whether `django.db` has been imported.
"""

import sys
from collections.abc import Callable, Collection
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from functools import partial
from importlib import import_module
from typing import Any, Final

from sinks.local.django_sessions import pool_of, reset_kept_session, reset_returned_sessions, set_up_kept_session
from sinks.local.running import Interrupted
from sinks.local.tenants import NO_TENANTS, Tenants, active_tenants, restore_tenants

DB_MODULE: Final = "django.db"
"""Django may be installed but not used. Until the application imports `django.db`, the only cost for a job is a look-up
of this name in `sys.modules`.
"""


class SharedThreads(ThreadPoolExecutor):
    """Threads that work for many jobs. A call inherits neither context variables nor a session from an earlier one."""

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        return super().submit(Context().run, call_with_checks, partial(fn, *args, **kwargs))


def watch_pools() -> None:
    """Check each connection that Django takes from its pool, and reset each one that it returns."""
    if DB_MODULE in sys.modules:
        import_module("django.db.backends.signals").connection_created.connect(_on_connection_created)


def _on_connection_created(connection: Any, **_: Any) -> None:
    if (pool := pool_of(connection)) is None:
        return
    reset_returned_sessions(pool)
    if not connection.settings_dict["CONN_HEALTH_CHECKS"] and not connection.is_usable():
        connection.close()
        pool.check()  # The pool's other connections are probably lost too.
        connection.connect()


def call_with_checks[T](function: Callable[..., T], *arguments: object, keeps_tenant: bool = False) -> T:
    """Call a function so that it never gets a lost connection, and leaves nothing behind in this thread's connections.

    With `keeps_tenant`, a tenant that the function activates stays active after the call.
    """
    if DB_MODULE in sys.modules:
        caller_transactions = check_connections()
        tenants = active_tenants()
    else:
        caller_transactions = []
        tenants = NO_TENANTS
    try:
        return function(*arguments)
    finally:
        if DB_MODULE in sys.modules:
            # The function has ended, so a late interrupt must not change its outcome.
            with suppress(Interrupted):
                reset_connections(active_tenants() if keeps_tenant else tenants, caller_transactions)


def check_connections() -> list[str]:
    """Close this thread's broken and old connections, and prepare the others for their next use.

    Connections inside `atomic` are left alone, and their aliases are returned.
    """
    in_transaction = []
    for connection in thread_connections():
        if connection.in_atomic_block:
            in_transaction.append(connection.alias)
            continue
        with suppress(Exception):  # An error while closing must not fail the job.
            connection.close_if_unusable_or_obsolete()
            if connection.connection is not None:
                set_up_kept_session(connection)
        # Have Django check the connection before its next use, even if CONN_HEALTH_CHECKS is off. Otherwise a
        # connection that was lost while idle would fail the next job, and cost that job an attempt.
        connection.health_check_enabled = True
        connection.health_check_done = False
    return in_transaction


def reset_connections(tenants: Tenants = NO_TENANTS, caller_transactions: Collection[str] = ()) -> None:
    """Remove what a function has left in this thread's connections: a transaction, a tenant, or a session's state.

    Args:
        tenants: the tenants to restore, from `active_tenants`.
        caller_transactions: the aliases whose transaction was open before the function began.
    """
    restore_tenants(tenants)
    for connection in thread_connections():
        if connection.alias in caller_transactions:
            continue
        if connection.in_atomic_block:
            _discard(connection)
            continue
        with suppress(Exception):  # The job has done its work, and a connection that fails here is closed.
            connection.close_if_unusable_or_obsolete()
            if connection.connection is not None:
                reset_kept_session(connection)


def _discard(connection: Any) -> None:
    """Close and forget a connection, which rolls back its open transaction.

    A function can leave a transaction open, for example when it is interrupted. Later jobs of the thread would join
    that transaction, and their changes would never be committed.
    """
    with suppress(Exception):
        connection.close()
    # Django never reopens a connection that was closed inside `atomic`.
    del sys.modules[DB_MODULE].connections[connection.alias]


def thread_connections() -> list[Any]:
    """Return Django's connection objects of this thread, whether they are open or not."""
    handler = getattr(sys.modules.get(DB_MODULE), "connections", None)
    is_in_use = handler is not None and "settings" in vars(handler)
    return handler.all(initialized_only=True) if is_in_use else []  # type: ignore[union-attr]
