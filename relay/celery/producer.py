"""The producer that Celery's client gets in place of kombu's. It writes the task to the outbox."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial, wraps
from itertools import groupby
from typing import Any, Final

from kombu.exceptions import OperationalError

from relay.celery import transactions
from relay.celery.background import background_of
from relay.celery.rows import rows_of, unfit
from relay.celery.sends import Ending, Send, end
from relay.errors import InvalidMessage

_group: Final[ContextVar[list[tuple[Send, bool]] | None]] = ContextVar("outbox_group", default=None)
"""The tasks of the group that is being sent, each with its flag `alone`."""


def is_sending_group() -> bool:
    return _group.get() is not None


def in_one_write(apply: Callable[..., Any]) -> Callable[..., Any]:
    """Return a method like `group.apply_async` that collects the tasks of our applications, and writes them last."""

    @wraps(apply)
    def apply_async(group: Any, *args: Any, **options: Any) -> Any:
        if is_sending_group() or not hasattr(group.app, "outbox_options") or group.app.conf.task_always_eager:
            return apply(group, *args, **options)
        collected: list[tuple[Send, bool]] = []
        children = parent.request.children if (parent := group.app.current_worker_task) else []
        earlier_children, token = len(children), _group.set(collected)
        try:
            try:
                result = apply(group, *args, **options)
            finally:
                _group.reset(token)
            for (app, alone), alike in groupby(collected, lambda one: (one[0].app, one[1])):
                transactions.write(app, [send for send, _ in alike], alone=alone)
        except BaseException:
            del children[earlier_children:]  # Otherwise `collect()` would wait for tasks that were never sent.
            end([send for send, _ in collected], "dropped")
            raise
        return result

    return apply_async


@dataclass
class OutboxProducer:
    """The producer of one task."""

    app: Any
    given: Any
    """The caller's own producer, or None. It may be the only one of Celery's pool."""
    fields: Mapping[str, Any]
    """The task's outbox options."""
    alone: bool
    """True if the task joins no transaction."""
    in_canvas: bool
    from_worker: bool
    on_end: Callable[[Ending], object] | None
    _written: bool = field(default=False, init=False)

    @property
    def connection(self) -> Any:
        """The pool's model of a connection. It tells the type and the options of the broker, and is never opened."""
        return self.app.producer_pool.connections.connection

    def publish(self, body: Any, **options: Any) -> None:
        """Take the arguments of `kombu.Producer.publish`: first those of the task, then those of its event."""
        app = self.app
        if self._written:
            background_of(app).add(lambda real: real.publish(body, **{**options, "retry": False}))
            return
        rows, encoded = rows_of(app, self.connection, body, options, self.fields)
        # Only the outbox keeps an order or drops duplicates. But a worker has no caller who could try again.
        needs_outbox = self.fields.keys() - {"sink", "priority", "max_attempts"} and not self.from_worker
        to_broker = None if needs_outbox else partial(self._to_broker, {**options, **encoded})
        problem = unfit(app, rows[0], encoded["content_type"])
        if problem and needs_outbox:
            raise InvalidMessage(f"task {rows[0].kind} needs the outbox for its options, but {problem}")
        send = Send(self.on_end, rows, app, transactions.own_database(app), to_broker, self.from_worker, problem)
        if self.in_canvas and (collected := _group.get()) is not None:
            collected.append((send, self.alone))
        else:
            transactions.write(app, [send], alone=self.alone)
        self._written = True

    def revive(self, connection: object) -> None:
        """Do nothing. Celery calls this before it publishes a callback again."""

    def _to_broker(self, options: dict[str, Any]) -> None:
        if self._written:
            # The call has returned. The caller's producer may be back in the pool, and Celery no longer retries.
            self.given, options["retry"] = None, options.get("retry") or self.from_worker
        with self.app.producer_or_acquire(self.given) as real:
            try:
                real.publish(**options)
            except real.connection.recoverable_connection_errors + real.connection.recoverable_channel_errors as error:
                raise OperationalError(str(error)) from error  # As with plain Celery, whatever the broker is.
