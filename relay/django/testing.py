"""Assertions about the outbox for Django's test cases, and a handler that runs its tasks inside the test.

It is also a plug-in for pytest-django, with the fixture `outbox`: `pytest_plugins = ["relay.django.testing"]`.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from importlib import import_module
from importlib.util import find_spec
from inspect import iscoroutine
from typing import Any
from unittest.mock import ANY

from asgiref.sync import async_to_sync, sync_to_async
from django.db import connections

from relay.basics.statements import statement
from relay.django import project, task_runner
from relay.django.schema import query
from relay.jobs import JobFailure, JobFunction, Reject, imported_jobs
from relay.testing import Outbox
from relay.write.connections import django_alias
from relay.write.django_tasks import MARKER
from sinks.local import Message

__unittest = True  # `unittest` then leaves this module out of a failure's traceback.


class OutboxAssertions:
    """A mixin for `TestCase` and `TransactionTestCase`. In a kind, * matches any characters and ? matches one.

    A message that is routed to several sinks counts once. A matching message without a route fails every assertion,
    unless the database has no routes at all.
    """

    @cached_property
    def outbox_database(self) -> str:
        """The alias of the database. The default is the database that a job's `delay` uses. Set this attribute in your
        class to choose another database.
        """
        return django_alias()

    @cached_property
    def outbox(self) -> Outbox:
        return Outbox(self.outbox_database)

    def assertPublished(
        self, kind: str, payload: Any = ANY, *, key: str | None = None, sink: str | None = None, count: int = 1
    ) -> None:
        """Assert that the outbox has `count` messages of this kind, with the payload, key and sink that are given."""
        description = f"{kind!r}" + ("" if payload is ANY else f" with {payload!r}")
        self._assert_count(count, description, lambda message: payload == _content(message), kind, key=key, sink=sink)

    def assertNotPublished(self, kind: str = "*") -> None:
        """Assert that the outbox has no message of this kind."""
        self.assertPublished(kind, count=0)

    def assertEnqueued(
        self, task: Any, args: Sequence[Any] = ANY, kwargs: Mapping[str, Any] = ANY, *, count: int = 1
    ) -> None:
        """Assert that the outbox has `count` calls of a task, with the arguments that are given.

        Args:
            task: a function with `@job`, a task of Celery or Django, or a kind.
            args, kwargs: the expected arguments. For a `@job`, they are compared by parameter name and as their Python
                types, whether they were passed by position or by keyword. If you give only `args` or only `kwargs`, the
                job's other arguments are ignored. If you give both, the other arguments must equal their defaults.
        """
        kind = _kind(task)
        expected_args = args if args is ANY else list(args)
        description = f"{kind!r} with args={expected_args!r} and kwargs={kwargs!r}"

        def matches(message: Message) -> bool:
            if isinstance(task, JobFunction):
                return _is_call(task, message, args, kwargs)
            if (expected_args, kwargs) == _arguments(message):  # `ANY` equals every value.
                return True
            job = _job_of(message)
            return job is not None and _is_call(job, message, args, kwargs)

        self._assert_count(count, description, matches, kind)

    def assertNotEnqueued(self, task: Any) -> None:
        """Assert that the outbox has no call of this task."""
        self.assertEnqueued(task, count=0)

    async def aassertPublished(
        self, kind: str, payload: Any = ANY, *, key: str | None = None, sink: str | None = None, count: int = 1
    ) -> None:
        """The form of `assertPublished` for an async test."""
        await sync_to_async(self.assertPublished)(kind, payload, key=key, sink=sink, count=count)

    async def aassertEnqueued(
        self, task: Any, args: Sequence[Any] = ANY, kwargs: Mapping[str, Any] = ANY, *, count: int = 1
    ) -> None:
        """The form of `assertEnqueued` for an async test."""
        await sync_to_async(self.assertEnqueued)(task, args, kwargs, count=count)

    def _assert_count(
        self, count: int, description: str, matches: Callable[[Message], bool], kind: str, **filters: str | None
    ) -> None:
        message_ids = {message.message_id for message in self.outbox.published(kind, **filters) if matches(message)}
        if len(message_ids) != count:
            listing = "".join(
                f"\n  {message.kind} key={message.key!r} {_content(message)!r}" for message in self.outbox.published()
            )
            raise AssertionError(
                f"expected {count} of {description}, got {len(message_ids)}. The outbox has:{listing or ' nothing'}"
            )
        unrouted_kinds = [
            message.kind
            for message in self.outbox.published(kind, sink="unrouted")
            if message.message_id in message_ids
        ]
        if unrouted_kinds and query(connections[self.outbox_database], statement("admin/apply/configured_routes")):
            raise AssertionError(
                f"{unrouted_kinds[0]!r} is in the outbox, but no route matches it, so it would not be sent"
            )


def run_task(message: Message) -> None:
    """Run a `@job`, a Celery task or a Django task in this process. Use it as `outbox.drain(run_task)`. Other messages
    are discarded. For a local sink's handlers and hooks, use `outbox.run_jobs()`.

    An exception from the task propagates. In a Celery chain or chord, only the tasks in the outbox run, and the later
    steps do not.
    """
    if _is_django_task(message):
        task_runner.run(task_runner.find_task(message.kind), message.payload, message.attempts - 1)
    elif _is_celery_task(message):
        from celery import current_app

        current_app.tasks[message.kind].apply(*_arguments(message), task_id=str(message.message_id), throw=True)
    elif (job := _job_of(message)) is not None:
        result = job.handle(message)
        if iscoroutine(result):
            # With `async_to_sync`, the job's queries run in this thread, which has the test's transaction.
            async_to_sync(asyncio.wait_for)(result, None)


def _kind(task: Any) -> str:
    if isinstance(task, str):
        return task
    if isinstance(task, JobFunction):
        return task.kind
    kind: str = task.module_path if task_runner.is_task(task) else task.name
    return kind


def _job_of(message: Message) -> JobFunction[..., Any] | None:
    """Return the `@job` of a message's kind. A test that enqueues by kind need not have imported its module."""
    if _is_django_task(message) or _is_celery_task(message):
        return None
    if message.kind not in imported_jobs and project.config_file() and project.can_load_configuration():
        for sink in project.load_configuration(connections[django_alias()]).sinks.values():
            for module in getattr(sink.options, "jobs", ()):
                import_module(module)
    return imported_jobs.get(message.kind)


def _is_call(job: JobFunction[..., Any], message: Message, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    """Return whether a message calls its job with these arguments. Either of the two may be `ANY`."""
    parameters = job.signature.parameters
    defaults = {name: param.default for name, param in parameters.items() if param.default is not param.empty}
    try:
        actual_args = defaults | job.arguments(message)
    except JobFailure, Reject:
        return args is ANY and kwargs is ANY
    positional_args = () if args is ANY else args
    keyword_args = {} if kwargs is ANY else kwargs
    expected_args = dict(zip(parameters, positional_args, strict=False), **keyword_args)
    if len(positional_args) > len(parameters) or not expected_args.keys() <= actual_args.keys():
        return False
    other_args = actual_args if args is ANY or kwargs is ANY else defaults
    return other_args | expected_args == actual_args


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


if find_spec("pytest"):
    import pytest

    @pytest.fixture
    def outbox(db: None) -> Outbox:
        """Return the outbox as the test's own connection sees it."""
        return Outbox(django_alias())
