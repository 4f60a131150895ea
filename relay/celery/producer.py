"""The producer that Celery's client gets in place of kombu's. It writes the task to the outbox."""

from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial, wraps
from itertools import groupby
from typing import Any, Final

from kombu.exceptions import OperationalError

from relay.celery import transactions
from relay.celery.background import background_of
from relay.celery.rows import bypass_reason, rows_of
from relay.celery.sends import Outcome, Send, report_outcome
from relay.errors import InvalidMessage, UsageError

_group: Final[ContextVar[list[tuple[Send, bool]] | None]] = ContextVar("outbox_group", default=None)
"""The tasks of the group that is being sent, each with its `standalone` flag."""


def is_sending_group() -> bool:
    return _group.get() is not None


def in_one_write(apply: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `group.apply_async`, so that it collects the group's outbox tasks and writes them together at the end."""

    @wraps(apply)
    def apply_async(group: Any, *args: Any, **options: Any) -> Any:
        if is_sending_group() or not hasattr(group.app, "outbox_options") or group.app.conf.task_always_eager:
            return apply(group, *args, **options)
        group_sends: list[tuple[Send, bool]] = []
        parent = group.app.current_worker_task
        children = parent.request.children if parent else []
        earlier_children = len(children)
        token = _group.set(group_sends)
        try:
            try:
                result = apply(group, *args, **options)
            finally:
                _group.reset(token)
            for (app, standalone), entries in groupby(group_sends, lambda entry: (entry[0].app, entry[1])):
                transactions.write(app, [send for send, _ in entries], standalone=standalone)
        except BaseException:
            del children[earlier_children:]  # Otherwise `collect()` would wait for tasks that were never sent.
            report_outcome([send for send, _ in group_sends], "dropped")
            raise
        return result

    return apply_async


@dataclass
class OutboxProducer:
    """The producer of one task."""

    app: Any
    caller_producer: Any
    """The caller's producer, or None. Direct sends reuse it, because Celery's pool may have no other producer."""
    fields: Mapping[str, Any]
    """The task's outbox options."""
    standalone: bool
    """True if the task joins no transaction."""
    in_canvas: bool
    from_worker: bool
    on_end: Callable[[Outcome], object] | None
    _written: bool = field(default=False, init=False)

    @property
    def connection(self) -> Any:
        """The pool's template connection, which has the broker's type and options and is never opened."""
        return self.app.producer_pool.connections.connection

    def publish(self, body: Any, **options: Any) -> None:
        """Replace `kombu.Producer.publish`. Celery calls this first for the task, and then for the task's event."""
        app = self.app
        if self._written:
            background_of(app).add(lambda kombu_producer: kombu_producer.publish(body, **{**options, "retry": False}))
            return
        rows, encoded = rows_of(app, self.connection, body, options, self.fields)
        # Ordering and deduplication need the outbox, so such a task cannot fall back to the broker. A worker's task
        # falls back anyway, because a worker has no caller that could retry.
        needs_outbox = self.fields.keys() - {"sink", "priority", "max_attempts"} and not self.from_worker
        to_broker = None if needs_outbox else partial(self._send_to_broker, {**options, **encoded})
        problem = bypass_reason(app, rows[0], encoded["content_type"])
        if problem and needs_outbox:
            raise InvalidMessage(f"task {rows[0].kind} needs the outbox for its options, but {problem}")
        send = Send(self.on_end, rows, app, transactions.standalone_database(app), to_broker, self.from_worker, problem)
        group_sends = _group.get() if self.in_canvas else None
        if group_sends is not None:
            group_sends.append((send, self.standalone))
        else:
            try:
                transactions.write(app, [send], standalone=self.standalone)
            except UsageError:
                report_outcome([send], "dropped")
                raise
        self._written = True

    def revive(self, connection: object) -> None:
        """Do nothing. Celery calls this before it publishes a callback again."""

    def _send_to_broker(self, options: dict[str, Any]) -> None:
        if self._written:
            # The call has returned. The caller's producer may be back in the pool, and Celery no longer retries.
            self.caller_producer = None
            options["retry"] = options.get("retry") or self.from_worker
        with self.app.producer_or_acquire(self.caller_producer) as kombu_producer:
            try:
                kombu_producer.publish(**options)
            except (
                kombu_producer.connection.recoverable_connection_errors
                + kombu_producer.connection.recoverable_channel_errors
            ) as error:
                raise OperationalError(str(error)) from error  # Plain Celery raises this class for every broker.
