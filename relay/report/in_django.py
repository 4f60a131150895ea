"""The outcome of a send in a Django project."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from typing import Any, Final

from relay.basics.private_api import private_api
from relay.celery.databases import uses_django
from relay.celery.joined import DjangoTasks, is_in_transaction
from relay.celery.sends import Send
from relay.celery.transactions import awaiting_line, bound, tasks_of
from relay.report.lines import ObservedSend, log_errors
from relay.report.sites import SEND_METHODS, Site, call_site, call_stack, callers, is_sent_by_celery, module_of
from relay.write.django_threads import orm_thread, track_connections

running_callback: Final[ContextVar[_Callback | None]] = ContextVar("outbox_running_callback", default=None)
_callers_blocks: Final[ContextVar[Mapping[Any, int] | None]] = ContextVar("outbox_callers_blocks", default=None)
"""In an eager task: the number of atomic blocks that its caller has open, by connection."""


def install() -> None:
    from asgiref.sync import SyncToAsync
    from django.db.backends.base.base import BaseDatabaseWrapper
    from django.db.transaction import atomic

    with private_api("django"):
        _ = atomic()._from_testcase
    register = BaseDatabaseWrapper.on_commit
    call_in_thread: Any = SyncToAsync.__call__

    @wraps(register)
    def on_commit(conn: Any, func: Any, *args: Any, **kwargs: Any) -> Any:
        with log_errors():
            func = _Callback(conn, func) if callable(func) else func
        return register(conn, func, *args, **kwargs)

    @wraps(call_in_thread)
    async def call(*args: Any, **kwargs: Any) -> Any:
        awaiting_line.set(call_site())
        return await call_in_thread(*args, **kwargs)

    BaseDatabaseWrapper.on_commit = on_commit
    SyncToAsync.__call__ = call  # type: ignore[method-assign]
    track_connections()


@contextmanager
def as_in_worker() -> Iterator[None]:
    blocks = _callers_blocks.set({conn: len(conn.atomic_blocks) for conn in _connections()})
    callback = running_callback.set(None)
    try:
        yield
    finally:
        running_callback.reset(callback)
        _callers_blocks.reset(blocks)


def classify(send: ObservedSend, alias: str) -> None:
    """Record a send, now or when its transaction ends. `alias` names the database of the outbox."""
    from django.db import connections

    conn = orm_thread(alias)[1] or connections[alias]
    callback = running_callback.get()
    if callback and callback.is_recorded:
        return
    if callback and callback.follows_commit:
        # A transaction inside the callback does not protect the task, because the process can crash before it begins.
        send.record("after_commit", "callback", callback.registered_at)
    elif _follows_commit(conn):
        send.record("after_commit")
    elif _has_transaction(conn):
        _at_transaction_end(conn, lambda committed: send.record("in_transaction" if committed else "rolled_back"))
    elif any(map(_has_transaction, _connections())):
        send.record("no_transaction", "other_database")
    elif callback:
        send.record("no_transaction", "callback_at_once", callback.registered_at)
    else:
        send.record("no_transaction")


def with_registration(stack: tuple[Site, ...]) -> tuple[Site, ...]:
    """Continue a stack that ends in the running callback with the lines that have registered that callback."""
    callback = running_callback.get()
    return tuple(dict.fromkeys((*stack, *callback.stack))) if callback else stack


class _Callback:
    """A callback of `on_commit` that knows where it was registered. To a test, it looks like the callback itself."""

    def __init__(self, conn: Any, function: Any) -> None:
        self.__wrapped__ = function
        outer = running_callback.get()
        self.stack: tuple[Site, ...] = with_registration(call_stack())
        self.registered_at = call_site(with_overrides=True)
        self.follows_commit: bool = _has_transaction(conn) or bool(outer and outer.follows_commit)
        self.is_from_celery = is_sent_by_celery()
        self.is_recorded = self._has_run = False
        method = getattr(function, "func", function)
        task = getattr(method, "__self__", None)
        self._sent = ObservedSend(str(getattr(task, "name", "unknown")), self.stack)
        if _would_join(task, function) and not (outer and outer.follows_commit):
            self.is_recorded = True
            if self.follows_commit:  # Record no rollback, because plain Celery would not send the task either.
                _at_transaction_end(conn, lambda committed: self._sent.record("in_transaction") if committed else None)
            else:
                self._sent.record("no_transaction")
        elif any(block._from_testcase for block in conn.atomic_blocks):
            names = {getattr(method, "__name__", ""), *getattr(getattr(method, "__code__", None), "co_names", ())}
            if names & SEND_METHODS:
                _at_transaction_end(conn, self._at_end_of_test)

    def __call__(self) -> Any:
        self._has_run = True
        token = running_callback.set(self)
        try:
            return self.__wrapped__()
        finally:
            running_callback.reset(token)

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "__wrapped__"), name)

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return type(self.__wrapped__)

    def __eq__(self, other: object) -> bool:
        return bool(self.__wrapped__ == other)

    def __hash__(self) -> int:
        return hash(self.__wrapped__)

    def _at_end_of_test(self, committed: bool) -> None:
        if committed and not self._has_run:
            outcome = "after_commit" if self.follows_commit else "no_transaction"
            self._sent.record(outcome, "callback_not_run", self.registered_at)


def _would_join(task: Any, function: Any) -> bool:
    """Return whether a callback comes from a `delay_on_commit` that the outbox would write in the transaction."""
    caller = next((name for name in map(module_of, callers()) if not name.startswith(("relay.", "django."))), None)
    if caller != "celery.contrib.django.task" or task is None or not isinstance(task, task.app.Task):
        return False
    opts_out = function.keywords.get("outbox", getattr(task, "outbox", None)) is False
    if opts_out:
        return False
    database = bound() or task.app.conf.get("outbox_database") or "default"
    return database == "default"


def _connections() -> list[Any]:
    if not uses_django():
        return []
    from django.db import connections

    return list(connections.all(initialized_only=True))


def _test_only_depth(conn: Any) -> int:
    """Return the number of outer atomic blocks that belong to a test, or to the caller of an eager task."""
    test_depths = [depth for depth, block in enumerate(conn.atomic_blocks, 1) if block._from_testcase]
    return max([(_callers_blocks.get() or {}).get(conn, 0), *test_depths])


def _follows_commit(conn: Any) -> bool:
    tasks = tasks_of(conn)
    return isinstance(tasks, DjangoTasks) and tasks.follows_commit()


def _has_transaction(conn: Any) -> bool:
    if outer_depth := _test_only_depth(conn):
        return len(conn.atomic_blocks) > outer_depth
    return is_in_transaction(conn)


def _at_transaction_end(conn: Any, on_end: Callable[[bool], object]) -> None:
    """Call `on_end` with True if the application's transaction commits, and with False if it rolls back."""
    outer_depth = _test_only_depth(conn)
    # If the task is dropped only by the rollback of a test-only block, the application's blocks have succeeded.
    tasks_of(conn).add([Send(lambda outcome: on_end(outcome == "committed" or len(conn.atomic_blocks) < outer_depth))])
