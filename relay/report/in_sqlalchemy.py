"""Finds out, for the send report, how the send of a Celery task relates to the transactions of SQLAlchemy.

The application may not use the outbox yet, and its tests may never really commit. So this module listens to the events
of all engines and sessions.
"""

import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from importlib.util import find_spec
from typing import Any, Final

from celery import signals

from relay.celery import tracking, unbound
from relay.celery.joined import PsycopgTasks, Tasks
from relay.celery.sends import Send
from relay.celery.tracking import CHANGE
from relay.celery.transactions import _binding, bound, tasks_of
from relay.report.lines import ObservedSend

_last_step: Final[ContextVar[str | None]] = ContextVar("outbox_last_step", default=None)
"""What this request, task or test has last done to its data: "change", "commit" or nothing."""
_changes: Final = ContextVar("outbox_changes", default=0)
"""The number of statements that have changed data."""
_last_session: Final[ContextVar[weakref.ref[Any] | None]] = ContextVar("outbox_last_session", default=None)
_callers_binding: Final[ContextVar[object]] = ContextVar("outbox_callers_binding", default=None)


def install() -> None:
    from sqlalchemy import event
    from sqlalchemy.engine import Engine
    from sqlalchemy.orm import Session

    tracking.start()
    event.listen(Engine, "before_cursor_execute", _on_statement)
    event.listen(Session, "transient_to_pending", _on_add)
    event.listen(Engine, "commit", lambda _: _on_end("commit"))
    event.listen(Engine, "rollback", lambda _: _on_end(None))
    # In a test's outer transaction, a session's commit does not reach the engine.
    event.listen(
        Session, "after_commit", lambda session: None if session.in_nested_transaction() else _on_end("commit")
    )
    event.listen(Session, "after_transaction_end", lambda _, transaction: None if transaction.parent else _on_end(None))
    event.listen(Session, "after_begin", lambda session, *_: _last_session.set(weakref.ref(session)))
    signals.task_prerun.connect(_on_task)
    if find_spec("flask") and find_spec("blinker"):
        from flask import request_started

        request_started.connect(forget)


def forget(*_: object, **__: object) -> None:
    """Note the start of a request, a task or a test, to which earlier commits do not belong."""
    _last_step.set(None)
    _last_session.set(None)
    tracking.forget()


@contextmanager
def as_in_worker() -> Iterator[None]:
    tokens: list[Any] = [_callers_binding.set(_binding.get()), _last_step.set(None), _last_session.set(None)]
    tokens.append(tracking.forget())
    try:
        yield
    finally:
        for token in tokens:
            token.var.reset(token)


def effective_binding() -> Any:
    """Return the session or connection that `bind` has bound, or None.

    Inside an eager task, a binding of the task's caller does not count. In production a worker runs the task, and has
    no such binding.
    """
    return None if _binding.get() is _callers_binding.get() else bound()


def classify(send: ObservedSend, tasks: Tasks | None) -> None:
    """Record the outcome of a send in the report, at once or when the transaction of the send ends.

    `tasks` is the object that tracks the transaction of the bound session or connection. It is None if nothing is
    bound.
    """
    step = "change" if _has_unflushed_changes() else _last_step.get()
    # SQLAlchemy's events do not cover a plain psycopg connection.
    follows_commit = tasks.committed if tasks and type(tasks) in (Tasks, PsycopgTasks) else step == "commit"
    standalone_outcome = "after_commit" if follows_commit else "no_transaction"
    if tasks is None and step == "change":
        _classify_unbound(send)
    elif tasks is None or not tasks.is_open():
        send.record(standalone_outcome)
    # The base class `Tasks` serves psycopg2, which does not tell us whether a transaction commits or rolls back. So the
    # outcome is recorded at once.
    elif type(tasks) is Tasks:
        send.record("in_transaction")
    else:

        def on_end(outcome: str) -> None:
            # The task may follow one commit, and join a second transaction that changes nothing, such as the one that
            # ends each request. The task is then not atomic with the data of the first commit, so it is reported as
            # sent outside a transaction.
            is_empty = step == "commit" and _changes.get() == changes
            commit_outcome = standalone_outcome if is_empty else "in_transaction"
            send.record({"committed": commit_outcome, "dropped": "rolled_back"}.get(outcome, standalone_outcome))

        changes = _changes.get()
        tasks.add([Send(on_end)])


def _classify_unbound(send: ObservedSend) -> None:
    """Record a send that follows a change outside a `bind` block."""
    conns = unbound.open_transactions()
    if len(conns) != 1:
        send.record("no_transaction", "unbound")
        return
    # If a session runs inside a test's outer transaction, the session's commit is the one that counts in production.
    session = reference() if (reference := _last_session.get()) else None
    is_inside = session is not None and session.in_transaction() and session.bind is conns[0]
    outcomes = {"committed": "in_transaction", "dropped": "rolled_back", "alone": "no_transaction"}
    tasks_of(session if is_inside else conns[0]).add([Send(lambda outcome: send.record(outcomes[outcome]))])


def _has_unflushed_changes() -> bool:
    session = reference() if (reference := _last_session.get()) else None
    return session is not None and bool(session.deleted or any(map(session.is_modified, session.dirty)))


def _on_add(session: Any, _: object) -> None:
    _last_step.set("change")
    _last_session.set(weakref.ref(session))


def _on_statement(conn: Any, cursor: Any, sql: str, *_: object) -> None:
    if CHANGE.match(sql) and "relay.outbox" not in sql:
        _last_step.set("change")
        _changes.set(_changes.get() + 1)


def _on_end(step: str | None) -> None:
    if _last_step.get() == "change":
        _last_step.set(step)


def _on_task(task: Any, **_: object) -> None:
    if not task.request.is_eager:
        forget()
