"""Observes the sends of every Celery application in this process, whatever its class and its settings are."""

from collections.abc import Mapping
from functools import wraps
from importlib.util import find_spec
from typing import Any

import celery

from relay.basics.private_api import private_api
from relay.celery import transactions
from relay.celery.app import Celery
from relay.celery.databases import is_alias, uses_django
from relay.celery.joined import DjangoTasks
from relay.report import in_django, in_sqlalchemy
from relay.report.lines import ObservedSend, log_errors
from relay.report.sites import call_stack, celery_functions, is_sent_by_celery


def install(path: str) -> None:
    with private_api("celery"):
        from celery.app.trace import build_tracer  # noqa: F401 - `callers` looks for it on the stack
    ObservedSend.path = path
    _observe_send_task(celery.Celery)
    _observe_send_task(Celery)
    _observe_eager_tasks()
    if find_spec("django"):
        in_django.install()
    if find_spec("sqlalchemy"):
        in_sqlalchemy.install()


def _observe_send_task(cls: Any) -> None:
    original = cls.send_task

    @wraps(original)
    def send_task(app: Any, name: str, *args: Any, **options: Any) -> Any:
        result = original(app, name, *args, **options)
        if cls is Celery or not isinstance(app, Celery):  # The subclass calls the base class, so record only once.
            with log_errors():
                _record_send(app, name, options)
        return result

    cls.send_task = send_task


def _observe_eager_tasks() -> None:
    original = celery.Task.apply

    @wraps(original)
    def apply(task: Any, *args: Any, **options: Any) -> Any:
        if "apply_async" not in celery_functions():  # A direct call sends nothing in production either.
            return original(task, *args, **options)
        if not options.get("retries"):
            with log_errors():
                _record_send(task.app, task.name, options)
        # In production, a worker runs the task, outside its caller's transaction.
        with in_django.as_in_worker(), in_sqlalchemy.as_in_worker():
            return original(task, *args, **options)

    celery.Task.apply = apply


def _record_send(app: Any, name: str, options: Mapping[str, Any]) -> None:
    stack = call_stack()
    callback = in_django.running_callback.get()
    if is_sent_by_celery() or (not stack and callback and callback.is_from_celery):
        return
    later_steps = [step["task"] for step in reversed(options.get("chain") or ())]
    send = ObservedSend(" | ".join([name, *later_steps]), in_django.with_registration(stack))
    choice = options.get("outbox", getattr(app._tasks.get(name), "outbox", None))
    bound = in_sqlalchemy.effective_binding()
    database = app.conf.get("outbox_database")
    tasks = None if bound is None else transactions.tasks_of(bound)
    if choice is False or options.get("connection"):
        send.record("no_transaction", "opted_out")
    elif isinstance(tasks, DjangoTasks):
        in_django.classify(send, tasks.conn.alias)
    elif tasks is None and uses_django() and (database is None or is_alias(database)):
        in_django.classify(send, database or "default")
    else:
        in_sqlalchemy.classify(send, tasks)
