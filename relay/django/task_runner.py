"""Runs a task of Django's tasks framework from its message, with the context and signals of Django's own backends.

The framework is `django.tasks` or its backport. On Django 6 a project may use either, so each task's class decides.
"""

import os
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from importlib import import_module
from traceback import format_exception
from typing import Any, Final

from django.conf import settings
from django.utils import timezone
from django.utils.module_loading import import_string

BUILT_IN: Final = "django.tasks"
BACKPORT: Final = "django_tasks"


class NotATask(Exception):
    """A message names an object that is not a task. The object was not called."""


def is_task(value: object) -> bool:
    """Return whether `value` is a function with the decorator `@task` of either framework."""
    return _framework(value) is not None


def find_task(path: str) -> Any:
    """Import the task at `path`, such as "shop.tasks.send_receipt".

    Raises:
        ImportError: this version of the application has nothing of that name.
        NotATask: the name belongs to something else.
    """
    # Importing a package's `__main__` would run it as a program.
    task = None if "__main__" in path.split(".") else import_string(path)
    if not is_task(task):
        raise NotATask(f"expected a function with Django's decorator @task, got {path}")
    return task


def run(definition: Any, payload: Mapping[str, Any], earlier_attempts: int = 0) -> None:
    """Call a task from `find_task` with the arguments and options in a payload. Its exception is passed on."""
    options = payload["task"]
    run_after, enqueued_at = (_time(options[name]) for name in ("run_after", "enqueued_at"))
    task = definition.using(
        run_after=run_after, **{name: options[name] for name in ("backend", "queue_name", "priority")}
    )
    base = _module(task, "base")
    now = timezone.now()
    result = new_result(task, options["id"], payload["args"], payload["kwargs"], enqueued_at=enqueued_at)
    # Django counts attempts by this list. The workers of earlier attempts are not recorded.
    result.worker_ids.extend(["unknown"] * earlier_attempts + [f"{socket.gethostname()}:{os.getpid()}"])
    _update(result, status=base.TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now)
    send_signal("task_started", result)
    context = [base.TaskContext(task_result=result)] if task.takes_context else []
    try:
        value = task.call(*context, *result.args, **result.kwargs)
    except BaseException as error:
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        result.errors.append(base.TaskError(exception_class_path=path, traceback="".join(format_exception(error))))
        _update(result, status=base.TaskResultStatus.FAILED, finished_at=timezone.now())
        send_signal("task_finished", result)
        raise
    # django-tasks 0.12 renamed SUCCEEDED to SUCCESSFUL.
    status = getattr(base.TaskResultStatus, "SUCCESSFUL", None) or base.TaskResultStatus.SUCCEEDED
    _update(result, status=status, finished_at=timezone.now())
    with suppress(AttributeError):  # The field is private, and its absence must not fail a successful task.
        _update(result, _return_value=value)
    send_signal("task_finished", result)


def new_result(
    task: Any, task_id: str, args: Sequence[Any], kwargs: Mapping[str, Any], *, enqueued_at: datetime | None
) -> Any:
    """Return the `TaskResult` of a task that has not started."""
    base = _module(task, "base")
    # django-tasks 0.11 has this field.
    extra_fields: dict[str, Any] = {"metadata": {}} if "metadata" in base.TaskResult.__dataclass_fields__ else {}
    return base.TaskResult(
        task=task,
        id=task_id,
        status=base.TaskResultStatus.READY,
        enqueued_at=enqueued_at,
        started_at=None,
        finished_at=None,
        last_attempted_at=None,
        args=args,
        kwargs=kwargs,
        backend=task.backend,
        errors=[],
        worker_ids=[],
        **extra_fields,
    )


def send_signal(name: str, result: Any) -> None:
    """Send the framework's signal `name`, such as "task_started", about a `TaskResult`."""
    getattr(_module(result.task, "signals"), name).send(type(result.task.get_backend()), task_result=result)


def _framework(task: object) -> str | None:
    # Avoid `isinstance`, which would evaluate a lazy object.
    base_modules = {name: sys.modules.get(f"{name}.base") for name in (BUILT_IN, BACKPORT)}
    return next((name for name, base in base_modules.items() if base and issubclass(type(task), base.Task)), None)


def _module(task: object, name: str) -> Any:
    return import_module(f"{_framework(task)}.{name}")


def _time(text: str | None) -> datetime | None:
    """Parse an ISO 8601 time. It has a time zone only with `USE_TZ`, like every time in the project."""
    if text is None:
        return None
    time = datetime.fromisoformat(text)
    if timezone.is_aware(time) and not settings.USE_TZ:
        time = timezone.make_naive(time, timezone.get_default_timezone())
    return time


def _update(result: Any, **fields: Any) -> None:
    for name, value in fields.items():
        object.__setattr__(result, name, value)  # The class is frozen, and Django's backends change it like this.
