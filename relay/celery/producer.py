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
    """The producer of one task. `fields` are its outbox options; with `alone` it joins no transaction."""

    def __init__(self, app: Any, fields: Mapping[str, Any], *, alone: bool) -> None:
        self._app = app
        self._fields = fields
        self._alone = alone
        self._written = False
        self.connection = app.producer_pool.connections.connection
        """The pool's model of a connection. It tells the type and the options of the broker, and is never opened."""

    def publish(self, body: Any, **options: Any) -> None:
        """Take the arguments of `kombu.Producer.publish`: first those of the task, then those of its event."""
        if self._written:
            if_broker_answers(self._app, lambda real: real.publish(body, **{**options, "retry": False}))
            return
        rows = rows_of(self._app, self.connection, body, options, self._fields)
        try:
            transactions.write(self._app, rows, alone=self._alone)
        except transactions.Unreachable as error:
            # Only the outbox can keep the promises of the options.
            if self._fields.keys() - {"sink", "priority", "max_attempts"} and not self._alone:
                raise
            log.warning("task %s goes straight to the broker: %s", rows[0].kind, error)
            with self._app.producer_or_acquire() as real:
                real.publish(body, **options)
        self._written = True

    def revive(self, connection: object) -> None:
        """Do nothing. Celery calls this before it publishes a callback again."""


def if_broker_answers(app: Any, work: Callable[[Any], object]) -> None:
    """Call `work` with one of kombu's producers, unless the broker refuses the first attempt to connect."""
    connection = app.producer_pool.connections.connection
    try:
        with app.producer_or_acquire() as real:
            real.connection.ensure_connection(max_retries=0)
            work(real)
    except (OperationalError, *connection.connection_errors, *connection.channel_errors) as error:
        log.warning("a task's event or reply queue was skipped: the broker is unavailable (%s)", type(error).__name__)
