"""Lets a project's Celery workers run Django's tasks. Importing this module is enough.

Celery runs only tasks that were registered at its start, and discards others. Django imports a task when it is due,
from any module. So a worker hands each Django task to the one Celery task below, and shows it under its own name.

One kind for all Django tasks would need no such hook, but routes, holds and the dashboard could not tell tasks apart.
"""

from collections.abc import Callable
from typing import Any, Final

from celery import bootsteps, shared_task
from celery.signals import worker_init

from relay.django import task_runner
from relay.write.django_tasks import MARKER

RUNNER: Final = "relay.django.run_task"
"""The name of the Celery task that runs Django's tasks. Use this name in `task_annotations`."""


def _run_task(self: Any, /, **payload: Any) -> None:
    task_runner.run(task_runner.find_task(self.request.get(MARKER)), payload, self.request.retries)


class _Strategies(dict[str, Callable[..., Any]]):
    """A consumer's message handlers by task name, with a fallback handler for unregistered names."""

    def __init__(self, consumer: Any) -> None:
        super().__init__(consumer.strategies)
        self._consumer = consumer

    def __missing__(self, name: str) -> Callable[..., Any]:
        def receive(message: Any, *rest: Any) -> Any:
            if (message.headers or {}).get(MARKER) != name or RUNNER not in self:
                return self._consumer.on_unknown_task(None, message, KeyError(name))
            message.headers.update(task=RUNNER, shadow=name)
            return self[RUNNER](message, *rest)

        return receive


class _ReceiveDjangoTasks(bootsteps.Step):
    def __init__(self, consumer: Any, **options: Any) -> None:
        super().__init__(consumer, **options)
        consumer.strategies = _Strategies(consumer)


def _extend_worker(sender: Any, **_: Any) -> None:
    sender.app.steps["consumer"].add(_ReceiveDjangoTasks)


shared_task(name=RUNNER, bind=True, ignore_result=True)(_run_task)
worker_init.connect(_extend_worker)
