"""The producer that Celery's client gets in place of kombu's. It writes the task to the outbox."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Any, Final

from kombu.exceptions import OperationalError

from relay.celery import transactions
from relay.celery.rows import rows_of

log: Final = logging.getLogger("relay.celery")


class OutboxProducer:
    """The producer of one task.

    Args:
        given: the caller's own producer, or None. A group holds one of the pool, which may have no second.
        fields: the task's outbox options.
        alone: True if the task joins no transaction.
    """

    def __init__(self, app: Any, given: Any, fields: Mapping[str, Any], *, alone: bool) -> None:
        self._app = app
        self._given = given
        self._fields = fields
        self._alone = alone
        self._written = False
        self.connection = app.producer_pool.connections.connection
        """The pool's model of a connection. It tells the type and the options of the broker, and is never opened."""

    def publish(self, body: Any, **options: Any) -> None:
        """Take the arguments of `kombu.Producer.publish`: first those of the task, then those of its event."""
        if self._written:
            self.if_broker_answers(lambda real: real.publish(body, **{**options, "retry": False}))
            return
        rows = rows_of(self._app, self.connection, body, options, self._fields)
        try:
            transactions.write(self._app, rows, alone=self._alone)
        except transactions.Unreachable as error:
            # Only the outbox can keep the promises of the options.
            if self._fields.keys() - {"sink", "priority", "max_attempts"} and not self._app.current_worker_task:
                raise
            log.warning(
                "task %s goes straight to the broker: %s", rows[0].kind, error, extra={"code": "task_sent_directly"}
            )
            with self._app.producer_or_acquire(self._given) as real:
                real.publish(body, **options)
        self._written = True

    def revive(self, connection: object) -> None:
        """Do nothing. Celery calls this before it publishes a callback again."""

    def if_broker_answers(self, work: Callable[[Any], object]) -> None:
        """Call `work` with one of kombu's producers, unless the first attempt to reach the broker fails."""
        try:
            with self._app.producer_or_acquire(self._given) as real:
                real.connection.ensure_connection(max_retries=0)
                work(real)
        except (OperationalError, *self.connection.connection_errors, *self.connection.channel_errors) as error:
            text = "skipped a task's event or reply queue: the broker is unavailable (%s)"
            log.warning(text, type(error).__name__, extra={"code": "task_event_skipped"})
