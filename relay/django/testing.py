"""Assertions about the outbox for Django's test cases, and a handler that runs its tasks inside the test."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any
from unittest.mock import ANY

from django.db import DEFAULT_DB_ALIAS, connections

from relay.django import task_runner
from relay.django.schema import query
from relay.statements import statement
from relay.testing import Outbox
from relay.write.django_tasks import MARKER
from sinks.local import Message

__unittest = True  # `unittest` then leaves this module out of a failure's traceback.


class OutboxAssertions:
    """A mixin for `TestCase` and `TransactionTestCase`. In a kind, * matches any characters and ? matches one.

    A message that is routed to several sinks counts once. A matching message without a route fails every assertion,
    unless the database has no routes at all.
    """

    outbox_database = DEFAULT_DB_ALIAS

    @cached_property
    def outbox(self) -> Outbox:
        return Outbox(self.outbox_database)

    def assertPublished(
        self, kind: str, payload: Any = ANY, *, key: str | None = None, sink: str | None = None, count: int = 1
    ) -> None:
        """Assert that the outbox has `count` messages of this kind, with the payload, key and sink that are given."""
        wanted = f"{kind!r}" + ("" if payload is ANY else f" with {payload!r}")
        self._assert_count(count, wanted, lambda one: payload == _content(one), kind, key=key, sink=sink)

    def assertNotPublished(self, kind: str = "*") -> None:
        """Assert that the outbox has no message of this kind."""
        self.assertPublished(kind, count=0)

    def assertEnqueued(
        self, task: Any, args: Sequence[Any] = ANY, kwargs: Mapping[str, Any] = ANY, *, count: int = 1
    ) -> None:
        """Assert that the outbox has `count` calls of a task, with the arguments that are given.

        Args:
            task: a task of Celery or Django, or the kind of a job from `relay.enqueue`.
        """
        kind = task if isinstance(task, str) else task.module_path if task_runner.is_task(task) else task.name
        call = (args if args is ANY else list(args), kwargs)
        wanted = f"{kind!r} with args={call[0]!r} and kwargs={kwargs!r}"
        self._assert_count(count, wanted, lambda one: call == _arguments(one), kind)

    def assertNotEnqueued(self, task: Any) -> None:
        """Assert that the outbox has no call of this task."""
        self.assertEnqueued(task, count=0)

    def _assert_count(
        self, count: int, wanted: str, matches: Callable[[Message], bool], kind: str, **filters: str | None
    ) -> None:
        found = {one.message_id for one in self.outbox.published(kind, **filters) if matches(one)}
        if len(found) != count:
            there = "".join(f"\n  {one.kind} key={one.key!r} {_content(one)!r}" for one in self.outbox.published())
            raise AssertionError(
                f"expected {count} of {wanted}, got {len(found)}. The outbox has:{there or ' nothing'}"
            )
        unrouted = [one.kind for one in self.outbox.published(kind, sink="unrouted") if one.message_id in found]
        if unrouted and query(connections[self.outbox_database], statement("apply/configured_routes")):
            raise AssertionError(f"{unrouted[0]!r} is in the outbox, but no route matches it, so it would not be sent")


def run_task(message: Message) -> None:
    """Run a task of Celery or Django in this process, for `outbox.drain(run_task)`. Other messages are only dropped.

    The task's exception is passed on. Of a Celery chain or chord, only the tasks in the outbox run, not what follows.
    """
    if _is_django_task(message):
        task_runner.run(task_runner.find_task(message.kind), message.payload, message.attempts - 1)
    elif _is_celery_task(message):
        from celery import current_app

        current_app.tasks[message.kind].apply(*_arguments(message), task_id=str(message.message_id), throw=True)


def _is_django_task(message: Message) -> bool:
    headers = message.headers.get("celery", {}).get("headers")
    return isinstance(headers, dict) and MARKER in headers


def _is_celery_task(message: Message) -> bool:
    """Return whether the message is a whole task, as `relay.celery` or an adoption of Celery's table writes it."""
    return not {"client", "protocol"}.isdisjoint(message.headers.get("celery", {}))


def _content(message: Message) -> Any:
    return message.payload if message.body is None else message.body


def _arguments(message: Message) -> tuple[list[Any], dict[str, Any]]:
    if _is_django_task(message):
        return message.payload["args"], message.payload["kwargs"]
    if _is_celery_task(message):
        from kombu.serialization import loads

        header = message.headers["celery"]
        content_type = header.get("content_type", "application/json")
        args, kwargs, _ = loads(message.data, content_type, header.get("content_encoding"), accept=[content_type])
        return list(args), kwargs
    return message.args, {}
