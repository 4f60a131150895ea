"""The application class. All tasks pass through its `send_task`, whether from `delay`, canvas, beat or `retry`."""

import sys
from collections import Counter
from collections.abc import Mapping
from functools import cached_property, partial
from inspect import signature
from typing import Any, Final

import celery
from celery import signals
from celery.utils import uuid
from celery.utils.serialization import strtobool
from kombu.serialization import registry

from relay.basics.private_api import private_api
from relay.celery import backends, control, locks, plain_apps, tracking, transactions
from relay.celery.addresses import BROKERS
from relay.celery.databases import database_for, database_of, uses_django
from relay.celery.failures import Unreachable, summary_of
from relay.celery.pool import pool_of
from relay.celery.producer import OutboxProducer, in_one_write
from relay.celery.rows import content_type_problem, insert, message_bytes_of
from relay.celery.sends import timeout_of
from relay.errors import ConfigError, InvalidMessage
from relay.write.django_threads import track_connections
from relay.write.messages import Event, row_of

_DEDUPLICATION: Final = ("dedupe_key", "on_duplicate", "max_wait")
_OPTIONS: Final = ("key", "priority", "sink", "max_attempts", *_DEDUPLICATION)
_POSITIONAL: Final = [*signature(celery.Celery.send_task).parameters][4:]
"""The parameters of `send_task` after the task's name and its arguments."""


class Celery(celery.Celery):
    """A `celery.Celery` that writes tasks to the outbox, in the current transaction.

    Its settings are `outbox_database`, `outbox_sink`, `outbox_enabled`, `outbox_timeout`, `outbox_content_types` and
    `outbox_message_bytes`. A task or a call takes the option `outbox`:
    False, True, or a mapping with `key`, `dedupe_key`, `on_duplicate`, `max_wait`, `priority`, `sink`, `max_attempts`.

    `outbox_check()` writes a task, rolls it back, and returns a list of problems. `outbox_bypasses` counts the tasks
    of this process that the outbox could not take, by cause: "unavailable", "refused", "error" or "unfit".
    """

    control_cls = "relay.celery.control:Control"
    _is_worker = False
    """True in the processes of a worker and of beat."""
    _has_written = False
    # Celery 5.5 and 5.6 assume that any subclass has its own task class, and then leave `delay_on_commit` out.
    _custom_task_cls_used = property(lambda app: app.task_cls != celery.Celery.task_cls, lambda *_: None)

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        with private_api("celery"):
            _ = self._tasks
        if uses_django() or "django" in sys.modules:
            track_connections()
        tracking.start()

    @cached_property
    def outbox_bypasses(self) -> Counter[str]:
        return Counter()

    def send_task(
        self,
        name: str,
        args: Any = None,
        kwargs: Any = None,
        *more: Any,
        outbox: bool | Mapping[str, Any] | None = None,
        **options: Any,
    ) -> Any:
        # The next class in the MRO may come from a library that accepts these arguments only as keywords.
        options.update(zip(_POSITIONAL[: len(more)], more, strict=True))
        producer = options.get("producer")
        connection = options.get("connection")
        # Use `_tasks`, because reading `self.tasks` would finalize the application.
        fields = self.outbox_options(options.get("task_type") or self._tasks.get(name), outbox)
        if fields is not None and not self._bypasses_outbox(connection, producer):
            task_id = options["task_id"] = str(options.get("task_id") or uuid())
            is_continuation = self._continues_running_task(task_id, options)
            if is_continuation:
                # A retry or replacement must not be dropped as a duplicate of the task's first message, or of a later
                # call with the same key.
                fields = {field: value for field, value in fields.items() if field not in _DEDUPLICATION}
            fields = {field: _resolve_option(option, args or (), kwargs or {}) for field, option in fields.items()}
            standalone = is_continuation or self._follows_running_task(options)
            in_canvas = bool(options.get("group_id") or options.get("chain"))
            from_worker = self._is_worker or self.current_worker_task is not None
            on_end = None if is_continuation else locks.release_if_dropped(options.get("task_type"), args, kwargs)
            options["producer"] = OutboxProducer(
                self,
                producer,
                fields,
                standalone=standalone,
                in_canvas=in_canvas,
                from_worker=from_worker,
                on_end=on_end,
            )
            self._has_written = True
            backends.adapt(self.backend)
        return super().send_task(name, args, kwargs, **options)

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
                actual = ", ".join(map(str, choice)) if isinstance(choice, Mapping) else type(choice).__name__
                raise InvalidMessage(f"outbox: expected True, False or a dict with {', '.join(_OPTIONS)}, got {actual}")
        return {name: value for name, value in options.items() if value is not None} if enabled else None

    def outbox_problems(self) -> list[str]:
        """Describe each setting or task that cannot work with the outbox. This method opens no connection."""
        problems = self._setting_problems()
        if not problems and self._uses_outbox():
            try:
                database_for(database_of(self))
            except ConfigError as error:
                return error.problems
        return problems

    def outbox_check(self) -> list[str]:
        """Write a test task on a separate connection, roll it back, and return a sentence for each problem.

        The check also writes while the outbox is disabled, so you can run it before you enable the outbox.
        """
        if problems := self._setting_problems():
            return problems
        try:
            task = Event(kind="relay.check", payload=[[], {}, {}], sink=self.conf.get("outbox_sink") or None)
            write = partial(insert, rows=[row_of(task)], require_transaction=False)
            if (database := database_for(database_of(self))) is None:
                return ["outbox_database: expected an Engine, got a session or connection, which we never commit"]
            pool_of(database).run(database, [write], timeout_of(self), force=True, commit=False)
        except ConfigError as error:
            return error.problems
        except Unreachable as error:
            return [f"tasks would go straight to the broker: {error}. {summary_of(error.__cause__ or error)}"]
        return []

    def _setting_problems(self) -> list[str]:
        conf = self.conf
        uses_outbox = self.outbox_options(None) is not None
        if conf.task_always_eager:
            return []
        if uses_outbox:
            problem = self._serializer_problem(conf.task_serializer)
            if problem:
                return [f"task_serializer: {problem}"]
        problems = []
        for name, task in self._tasks.items():
            try:
                if self.outbox_options(task) is None:
                    continue
            except InvalidMessage as error:
                problems.append(f"task {name}: {error}")
            uses_outbox = True
            # A task without the option `outbox` may belong to a dependency, so its serializer is not reported. If such
            # a task is ever sent with an unsupported serializer, it bypasses the outbox.
            if not getattr(task, "outbox", None):
                continue
            if problem := self._serializer_problem(task.serializer):
                problems.append(f"task {name}: {problem}")
        if not uses_outbox:
            return problems
        if conf.task_protocol != 2:
            problems.append(f"task_protocol: expected 2, got {conf.task_protocol}: the relay sends no other")
        if (broker := self.connection_for_write().transport.driver_type) not in BROKERS:
            problems.append(f"broker_url: expected Redis, RabbitMQ or SQS, got {broker}: the relay has no sink for it")
        try:
            database_of(self)
            timeout_of(self)
            message_bytes_of(self)
        except ConfigError as error:
            problems += error.problems
        return problems

    def finalize(self, auto: bool = False) -> None:
        """Finalize the application, as a worker does when it starts. Raises `ConfigError` for `outbox_problems`."""
        is_first_call = not self.finalized
        super().finalize(auto)
        # Any use of a task finalizes the app automatically, even in a build step with a dummy database. So an automatic
        # call checks only the settings.
        if is_first_call or not auto:
            problems = self._setting_problems() if auto else self.outbox_problems()
            if problems:
                raise ConfigError(problems)
        if not auto:
            locks.warn_of_locks(self)

    def create_task_cls(self) -> Any:
        base = super().create_task_cls()
        for method in "delay", "apply_async":
            on_commit = getattr(base, f"{method}_on_commit", None)
            # An application's own method of this name may do more than Celery's.
            if getattr(on_commit, "__module__", None) == "celery.contrib.django.task":
                setattr(base, f"{method}_on_commit", _wrap_on_commit(on_commit, method))
        return base

    def _serializer_problem(self, serializer: str | None) -> str | None:
        # Accept an unknown serializer, because the application may register it later. Each send checks again.
        content_type = registry.name_to_type.get(serializer or self.conf.task_serializer)
        return content_type_problem(self, content_type) if content_type else None

    def _is_in_outbox(self, task: Any) -> bool:
        return not self.conf.task_always_eager and self.outbox_options(task) is not None

    def _uses_outbox(self) -> bool:
        """Return whether the outbox is switched on, or a task or a call has opted in."""
        if self.conf.task_always_eager:
            return False
        return self._has_written or any(map(self._is_in_outbox, [None, *self._tasks.values()]))

    def _bypasses_outbox(self, connection: Any, producer: Any) -> bool:
        """Return whether the caller has passed its own connection, or a producer for another broker."""
        if connection:
            return True
        return bool(producer) and self._is_another_broker(producer.connection)

    def _is_another_broker(self, connection: Any) -> bool:
        """Return whether the caller's connection is to another broker. Groups and beat pass the app's own broker."""
        app_connection = self.producer_pool.connections.connection
        # kombu renames this host when it connects to RabbitMQ.
        uris = {conn.as_uri().replace("localhost", "127.0.0.1") for conn in (app_connection, connection)}
        return not app_connection.alt and len(uris) > 1

    def _continues_running_task(self, task_id: str, options: Mapping[str, Any]) -> bool:
        """Return whether this call is the `retry` or `replace` of the task that this worker runs.

        Both methods raise an exception after sending, which rolls back any open transaction. So the new task must not
        join that transaction.
        """
        if (running_task := self.current_worker_task) is None:
            return False
        depth = running_task.request.get("replaced_task_nesting") or 0
        return bool(task_id == running_task.request.id or (options.get("replaced_task_nesting") or 0) > depth)

    def _follows_running_task(self, options: Mapping[str, Any]) -> bool:
        """Return whether the worker is sending the next step of a workflow.

        That step must not join a transaction that the finished task has left open, because nothing will commit it.
        """
        running_task = self.current_worker_task
        if running_task is None or running_task.request.is_eager:
            return False
        return backends.ends_chord.get() or options.get("parent_id", "") == running_task.request.id


def _resolve_option(option: Any, args: Any, kwargs: Any) -> Any:
    return option(*args, **kwargs) if callable(option) else option


def _wrap_on_commit(on_commit: Any, method: str) -> Any:
    """Wrap a task's `*_on_commit` method, so that it calls `method` at once if the task can join the transaction."""

    def call(task: Any, *args: Any, **kwargs: Any) -> None:
        app = task.app
        options = app.outbox_options(task, kwargs.get("outbox") if method == "apply_async" else None)
        # Django's `on_commit` follows the default database.
        if options is None or app.conf.task_always_eager or transactions.current(app) != "default":
            on_commit(task, *args, **kwargs)
        else:
            getattr(task, method)(*args, **kwargs)

    return call


def _mark_as_worker(sender: Any, **_: Any) -> None:
    if isinstance(sender.app, Celery):
        sender.app._is_worker = True


def _forget_transactions(task: Any, **_: Any) -> None:
    """Keep a task from joining a transaction that the worker's previous task has left open."""
    if not task.request.is_eager:
        tracking.forget()


celery.group.apply_async = in_one_write(celery.group.apply_async)  # Celery has no hook around a group.
signals.task_prerun.connect(backends.watch_chords)
signals.task_prerun.connect(_forget_transactions)
signals.worker_init.connect(_mark_as_worker)
signals.beat_init.connect(_mark_as_worker)
plain_apps.watch()
control.extend_purge_command()
