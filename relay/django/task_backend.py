"""A backend for Django's tasks framework, which writes each task to the outbox in the current transaction.

The backend stores no results, because that would add a write per task to the database that the outbox should relieve.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Literal
from uuid import uuid4

from django.apps import apps
from django.core import checks
from django.db import DEFAULT_DB_ALIAS, connections
from django.utils import timezone

from relay.django.task_runner import BACKPORT, BUILT_IN, new_result, send_signal
from relay.write.django_tasks import headers_of
from relay.write.django_transactions import refuse_other_transaction
from relay.write.outbox import publish
from relay.write.trace_headers import with_trace

if TYPE_CHECKING or find_spec(BUILT_IN):
    from django.tasks.backends.base import BaseTaskBackend
elif find_spec(BACKPORT) and find_spec(f"{BACKPORT}.base"):
    from django_tasks.backends.base import BaseTaskBackend
else:
    raise ImportError("expected Django 6, or django-tasks 0.9 or later, got neither")


class OutboxBackend(BaseTaskBackend):
    """The backend for Django's `TASKS` setting.

    The only key in `OPTIONS` is `DATABASE`: the alias of the database whose transaction a task joins.
    """

    supports_defer = True
    supports_async_task = True
    supports_priority = True
    """A positive priority is "high" in the outbox, and a negative one "low"."""
    supports_get_result = False
    """A delivered message is deleted, so nothing records how a task ended."""

    @property
    def task_class(self) -> Any:
        """The class that `@task` creates. On Django 6, a task of the backport must keep the backport's signals."""
        backport = sys.modules.get(BACKPORT)
        if backport is not None and self in backport.task_backends.all(initialized_only=True):
            return backport.base.Task
        return super().task_class

    @property
    def outbox_database(self) -> str:
        return str(self.options.get("DATABASE", DEFAULT_DB_ALIAS))

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Write the task as a message whose `message_id` is the id of the returned `TaskResult`.

        Outside a transaction the message is committed at once.

        Raises:
            InvalidMessage: an argument is not valid JSON, such as NaN.
            UsageError: the caller's transaction is on another database.
        """
        self.validate_task(task)
        refuse_other_transaction(self.outbox_database, 'use a backend whose OPTIONS have "DATABASE": {}')
        result = new_result(task, str(uuid4()), args, kwargs, enqueued_at=timezone.now())
        run_after = task.run_after
        if run_after is not None and timezone.is_naive(run_after):  # Only with USE_TZ = False.
            run_after = timezone.make_aware(run_after, timezone.get_default_timezone())
        options = {
            "id": result.id,
            "backend": self.alias,
            "queue_name": task.queue_name,
            "priority": task.priority,
            "run_after": task.run_after.isoformat() if task.run_after else None,
            "enqueued_at": result.enqueued_at.isoformat(),
        }
        priority: Literal["high", "low"] | None = None
        if task.priority > 0:
            priority = "high"
        elif task.priority < 0:
            priority = "low"
        publish(
            connections[self.outbox_database],
            task.module_path,
            {"args": result.args, "kwargs": result.kwargs, "task": options},
            headers=with_trace(headers_of(task.module_path, result.id, task.queue_name)),
            message_id=result.id,
            run_at=run_after,
            priority=priority,
            require_transaction=False,
        )
        send_signal("task_enqueued", result)
        return result

    def save_metadata(self, result_id: str, metadata: dict[str, Any]) -> None:
        """Do nothing, because no result is stored. django-tasks 0.11 requires this method."""

    def check(self, **_: Any) -> list[checks.CheckMessage]:
        setting = f'TASKS["{self.alias}"]'
        errors = []
        if not apps.is_installed("relay.django"):
            errors.append(checks.Error(f'{setting} needs "relay.django" in INSTALLED_APPS.', id="relay.E001"))
        if unknown_keys := self.options.keys() - {"DATABASE"}:
            text = f'{setting}: expected only "DATABASE" in OPTIONS, got "{min(unknown_keys)}".'
            errors.append(checks.Error(text, id="relay.E002"))
        if self.outbox_database not in connections or connections[self.outbox_database].vendor != "postgresql":
            text = f'{setting}: expected the alias of a PostgreSQL database, got "{self.outbox_database}".'
            errors.append(checks.Error(text, id="relay.E003"))
        return errors
