"""Celery's remote control, with a `revoke` that cancels tasks in the outbox.

Workers forget a revoked id after three hours, or when they restart. A task can wait in the outbox for much longer.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from celery.app import control
from celery.utils.functional import maybe_list

from relay.celery import transactions, waiting
from relay.celery.producer import log
from relay.celery.rows import message_id_of
from relay.errors import ConfigError
from relay.statements import statement
from relay.write.connections import Call, run_sync


class Control(control.Control):
    """The class of `app.control`, which `AsyncResult.revoke` and `GroupResult.revoke` call too."""

    def revoke(self, task_id: Any, destination: Any = None, terminate: bool = False, *more: Any, **options: Any) -> Any:
        """Cancel the tasks that wait in the outbox, and tell the workers to skip the others."""
        cancelled = [self._cancel(str(one)) for one in maybe_list(task_id) or []]
        if cancelled and all(cancelled) and not (terminate or options.get("reply")):
            return None
        return super().revoke(task_id, destination, terminate, *more, **options)

    def _cancel(self, task_id: str) -> bool:
        """Return True if the task was waiting, and will now never be sent."""
        if self.app.conf.task_always_eager:
            return False
        message_id = str(message_id_of(task_id))
        cancelled: bool | None = None  # None: the current transaction cannot tell.
        try:
            conn = transactions.in_transaction(self.app)
            if tasks := waiting.tasks_of(conn):
                cancelled = tasks.remove(message_id) or None
            elif conn is not None:
                cancelled = _cancel_on(message_id, conn)
            if cancelled is None:
                conn, cancelled = None, transactions.at_once(self.app, partial(_cancel_on, message_id))
        except (ConfigError, transactions.Unreachable) as error:
            log.warning(
                "task %s is not cancelled in the outbox: %s", task_id, error, extra={"code": "task_not_cancelled"}
            )
            return False
        if cancelled:
            getattr(conn, "on_commit", lambda mark: mark())(partial(self._mark, task_id))
        return bool(cancelled)

    def _mark(self, task_id: str) -> None:
        """Store the state REVOKED, as a worker would."""
        try:
            self.app.backend.mark_as_revoked(task_id, reason="revoked")
        except Exception as error:  # noqa: BLE001 - each backend has errors of its own, and the task is cancelled
            text = "task %s is cancelled, but its state was not stored (%s)"
            log.warning(text, task_id, type(error).__name__, extra={"code": "task_state_not_stored"})


def _cancel_on(message_id: str, conn: Any) -> bool | None:
    call = Call(statement("celery/cancel_task"), {"message_id": message_id}, returns_rows=True)
    cancelled: bool | None = run_sync(conn, [call], require_transaction=False)[0][0][0]
    return cancelled
