"""The application class. Every way of sending a task ends in its `send_task`: `delay`, canvas, beat and `retry` too."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import celery
from celery.backends.rpc import RPCBackend
from celery.utils import uuid
from celery.utils.serialization import strtobool
from kombu.serialization import registry

from relay.celery import transactions
from relay.celery.producer import OutboxProducer
from relay.celery.rows import BROKERS, JSON, JSON_ONLY
from relay.errors import ConfigError, InvalidMessage

_DEDUPLICATION: Final = ("dedupe_key", "on_duplicate", "max_wait")
_OPTIONS: Final = ("key", "priority", "sink", "max_attempts", *_DEDUPLICATION)


class Celery(celery.Celery):
    """A `celery.Celery` that writes tasks to the outbox, in the current transaction.

    Its settings are `outbox_database`, `outbox_sink` and `outbox_enabled`. A task or a call takes the option `outbox`:
    False, True, or a mapping with `key`, `dedupe_key`, `on_duplicate`, `max_wait`, `priority`, `sink`, `max_attempts`.
    """

    control_cls = "relay.celery.control:Control"

    @property
    def _custom_task_cls_used(self) -> bool:
        # Celery 5.5 and 5.6 assume that any subclass has its own task class, and then leave `delay_on_commit` out.
        return bool(self.task_cls != celery.Celery.task_cls)

    @_custom_task_cls_used.setter
    def _custom_task_cls_used(self, _: bool) -> None:
        pass

    def send_task(
        self,
        name: str,
        args: Any = None,
        kwargs: Any = None,
        countdown: Any = None,
        eta: Any = None,
        task_id: Any = None,
        producer: Any = None,
        connection: Any = None,
        *more: Any,
        outbox: bool | Mapping[str, Any] | None = None,
        **options: Any,
    ) -> Any:
        # Not `self.tasks`, which would finalize the application.
        fields = self.outbox_options(options.get("task_type") or self._tasks.get(name), outbox)
        if fields is not None and not connection and not self._is_for_another_broker(producer):
            task_id = str(task_id or uuid())
            continues = self._continues_running_task(task_id, options)
            if continues:
                # The task's first message, or a later duplicate, may hold the key.
                fields = {field: value for field, value in fields.items() if field not in _DEDUPLICATION}
            fields = {field: _value(option, args or (), kwargs or {}) for field, option in fields.items()}
            producer = OutboxProducer(self, producer, fields, alone=continues)
            _keep_from_connecting(self.backend)
        return super().send_task(name, args, kwargs, countdown, eta, task_id, producer, connection, *more, **options)

    def outbox_options(self, task: Any, given: bool | Mapping[str, Any] | None = None) -> dict[str, Any] | None:
        """Return the outbox options of a task, or None if it goes straight to the broker.

        Args:
            task: the task object; None for a task that this application does not know.
            given: the option `outbox` of one call.

        Raises:
            InvalidMessage: an option is unknown.
        """
        enabled = strtobool(self.conf.get("outbox_enabled", True))
        options = {"sink": self.conf.get("outbox_sink") or None}
        for choice in getattr(task, "outbox", None), given:
            if isinstance(choice, Mapping) and choice.keys() <= {*_OPTIONS}:
                enabled = True
                options.update(choice)
            elif isinstance(choice, bool):
                enabled = choice
            elif choice is not None:
                got = ", ".join(map(str, choice)) if isinstance(choice, Mapping) else type(choice).__name__
                raise InvalidMessage(f"outbox: expected True, False or a dict with {', '.join(_OPTIONS)}, got {got}")
        return {name: value for name, value in options.items() if value is not None} if enabled else None

    def outbox_problems(self) -> list[str]:
        """Return a sentence for each setting or task that cannot work with the outbox. Nothing is connected."""
        conf, problems = self.conf, []
        used = self.outbox_options(None) is not None
        if conf.task_always_eager:
            return []
        if used and not _is_json(conf.task_serializer):
            return [f'task_serializer: expected "json", got "{conf.task_serializer}": {JSON_ONLY}']
        for name, task in self._tasks.items():
            try:
                if self.outbox_options(task) is None:
                    continue
            except InvalidMessage as error:
                problems.append(f"task {name}: {error}")
            used = True
            if not _is_json(serializer := task.serializer or conf.task_serializer):
                problems.append(f'task {name}: expected the serializer "json", got "{serializer}": {JSON_ONLY}')
        if not used:
            return problems
        if conf.task_protocol != 2:
            problems.append(f"task_protocol: expected 2, got {conf.task_protocol}: the relay sends no other")
        if (broker := self.connection_for_write().transport.driver_type) not in BROKERS:
            problems.append(f"broker_url: expected Redis or RabbitMQ, got {broker}: the relay has no sink for it")
        try:
            transactions.database_of(self)
        except ConfigError as error:
            problems += error.problems
        return problems

    def finalize(self, auto: bool = False) -> None:
        """Finalize the application, as a worker does when it starts. Raises `ConfigError` for `outbox_problems`."""
        first = not self.finalized
        super().finalize(auto)
        if first and (problems := self.outbox_problems()):
            raise ConfigError(problems)

    def create_task_cls(self) -> Any:
        base = super().create_task_cls()
        for method in "delay", "apply_async":
            on_commit = getattr(base, f"{method}_on_commit", None)
            # An application's own method of this name may do more than Celery's.
            if getattr(on_commit, "__module__", None) == "celery.contrib.django.task":
                setattr(base, f"{method}_on_commit", _in_transaction(on_commit, method))
        return base

    def _is_for_another_broker(self, producer: Any) -> bool:
        """Return whether the caller has passed a producer for another broker. Groups and beat pass one for ours."""
        if producer is None:
            return False
        ours = self.producer_pool.connections.connection
        # kombu renames this host when it connects to RabbitMQ.
        uris = {one.as_uri().replace("localhost", "127.0.0.1") for one in (ours, producer.connection)}
        return not ours.alt and len(uris) > 1

    def _continues_running_task(self, task_id: str, options: Mapping[str, Any]) -> bool:
        """Return whether this call is the `retry` or `replace` of the task that this worker runs.

        Both then raise an exception, which rolls back an open transaction. So they must not be part of one.
        """
        if (running := self.current_worker_task) is None:
            return False
        depth = running.request.get("replaced_task_nesting") or 0
        return bool(task_id == running.request.id or (options.get("replaced_task_nesting") or 0) > depth)


def _value(option: Any, args: Any, kwargs: Any) -> Any:
    return option(*args, **kwargs) if callable(option) else option


def _is_json(serializer: str) -> bool:
    return bool(registry.name_to_type.get(serializer) == JSON)


def _in_transaction(on_commit: Any, method: str) -> Any:
    """Return a method like `on_commit`, one of Django's tasks, that calls `method` at once if that joins the commit."""

    def call(task: Any, *args: Any, **kwargs: Any) -> None:
        app = task.app
        options = app.outbox_options(task, kwargs.get("outbox") if method == "apply_async" else None)
        # Django's `on_commit` follows the default database.
        if options is None or app.conf.task_always_eager or transactions.current(app) != "default":
            on_commit(task, *args, **kwargs)
        else:
            getattr(task, method)(*args, **kwargs)

    return call


def _keep_from_connecting(backend: Any) -> None:
    """Make a result backend do without its server when a task is written to the outbox. Redis is often both.

    The Redis backend would subscribe to the result, which `AsyncResult.get` does anyway. The backend `rpc` declares its
    reply queue, which must exist before a worker answers.
    """
    if "on_task_call" in vars(backend) or not backend.is_async:
        return
    original = backend.on_task_call

    def on_task_call(producer: Any, task_id: str) -> Any:
        if not isinstance(producer, OutboxProducer):
            return original(producer, task_id)
        if isinstance(backend, RPCBackend):
            producer.if_broker_answers(lambda real: original(real, task_id))
        return None

    backend.on_task_call = on_task_call
