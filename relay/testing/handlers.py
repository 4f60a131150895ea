"""Runs the handlers of an application's own `relay.toml` for a test. It needs the extra `relay`.

Both a test and a job can be plain or async. `LocalSinks` is written once, as async code, and passes each call of the
application (a `Step`) to a `Host`. A plain test uses the host `in_this_thread`, and an async test `beside_this_loop`.
"""

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext
from contextvars import copy_context
from functools import partial
from pathlib import Path
from typing import Any, cast

from relay.config.load import load as load_settings
from relay.config.settings import UNROUTED, Settings
from relay.errors import UsageError
from sinks.basics.patterns import matches
from sinks.local.event_loop import Wait, call_hook, wait_in_this_thread
from sinks.local.execution import Execution
from sinks.local.handlers import Application, NotImportable, load
from sinks.local.message import Defer, Message, Reject, Retry, Snooze
from sinks.local.options import LocalOptions

type Step = Callable[[Wait], BaseException | None]
"""A function that calls a job or a hook, and returns its exception or None. Coroutines are passed to the `Wait`."""
type Host = Callable[[Step], Awaitable[BaseException | None]]
"""A function that runs a step to completion, in the thread and on the event loop that suit the test."""


@contextmanager
def in_this_thread() -> Iterator[Host]:
    """Yield the host of a plain test. It never suspends, and has a new event loop for async functions."""
    with asyncio.Runner() as runner:

        async def host(step: Step) -> BaseException | None:
            return step(partial(wait_in_this_thread, runner.get_loop()))

        yield host


def beside_this_loop(in_thread: Callable[..., Awaitable[BaseException | None]]) -> Host:
    """Return the host of an async test. As in a relay, plain code runs in a thread, and async code in a new task."""

    async def host(step: Step) -> BaseException | None:
        # The thread does not wait for the coroutine, which may need that thread for Django's queries.
        coroutines: list[Coroutine[Any, Any, BaseException | None]] = []
        error = await in_thread(step, coroutines.append)
        return await asyncio.create_task(coroutines[0]) if coroutines else error

    return host


class LocalSinks:
    """The local sinks of a configuration, with their applications by sink."""

    def __init__(self, settings: Settings, applications: dict[str, Application], host: Host) -> None:
        self._settings = settings
        self._applications = applications
        self._host = host
        self._is_started = False

    def sinks_for(self, message: Message, sink: str) -> list[str]:
        """Return the local sinks that would run a message of `sink`. A test's database need not have the routes."""
        sinks = {sink}
        if sink == UNROUTED:
            sinks = {route.sink for route in self._settings.routes if matches(route.kind, message.kind)}
            if not sinks:
                raise UsageError(f'{self._settings.sources.file}: no route matches the kind "{message.kind}"')
        sink_names = []
        for name, application in self._applications.items():
            handler = application.handlers.handler(message.kind)
            queue = (handler.limits.declared or {}).get("queue") if handler else None
            # A relay forwards a job to the job's declared queue, even if the job arrived in another sink.
            if name in sinks or queue in sinks or self._consumes(name, sinks, message.kind):
                if queue is not None and queue not in self._applications:
                    file = self._settings.sources.file
                    raise UsageError(f'{file}: job {message.kind} needs a section [sinks.{queue}] with type = "local"')
                sink_names.append(queue or name)
        return list(dict.fromkeys(sink_names))

    def _consumes(self, name: str, sinks: set[str], kind: str) -> bool:
        consume = cast(LocalOptions, self._settings.sinks[name].options).consume
        return (
            consume is not None and consume.sink in sinks and any(matches(pattern, kind) for pattern in consume.kinds)
        )

    async def run(self, message: Message, sink: str) -> None:
        """Run a message in each local sink that takes it, and pass on a handler's exception."""
        for name in self.sinks_for(message, sink):
            application = self._applications[name]
            if (handler := application.handlers.handler(message.kind)) is None:
                raise UsageError(f'sink "{name}" has no job or handler for the kind "{message.kind}"')
            if (error := await self._host(partial(_run_job, message, handler.run))) is not None:
                is_intended = isinstance(error, Retry | Snooze | Reject | Defer)
                if "on_start" in application.hooks and not self._is_started and not is_intended:
                    error.add_note("on_start was not called. If the test does not start the application: hooks=True")
                raise error

    @asynccontextmanager
    async def started(self) -> AsyncIterator[None]:
        """Call `on_start` before the block, and `on_stop` after it."""
        await self._call_hooks("on_start")
        self._is_started = True
        try:
            yield
        finally:
            await self._call_hooks("on_stop")

    async def _call_hooks(self, key: str) -> None:
        for hook in dict.fromkeys(app.hooks[key] for app in self._applications.values() if key in app.hooks):
            if (error := await self._host(partial(call_hook, hook))) is not None:
                raise error


def _run_job(message: Message, handler: Callable[[Message], Any], wait: Wait) -> BaseException | None:
    return copy_context().run(Execution(message).run, handler, lambda: None, wait)


@asynccontextmanager
async def local_sinks(config: str | os.PathLike[str] | None, host: Host, *, hooks: bool) -> AsyncIterator[LocalSinks]:
    """Import the local sinks of a configuration. With `hooks`, start them for the length of the block."""
    # The test's connection stands in for the database, whose URL may be a secret that tests lack.
    env = {**os.environ, "RELAY_DATABASE_URL": "postgresql://"}
    project = sys.modules.get("relay.django.project")
    if config is None and project:
        config = project.config_file()
    settings = load_settings(None if config is None else Path(config), env, brokers=False)
    options = {name: sink.options for name, sink in settings.sinks.items() if isinstance(sink.options, LocalOptions)}
    if not options:
        raise UsageError(f'{settings.sources.file or "no relay.toml is here"}: expected a sink with type = "local"')
    applications: dict[str, Application] = {}
    try:
        # Import outside the event loop, because Django would refuse a query that a module runs during its import.
        await host(lambda _: applications.update({name: load(sink_options) for name, sink_options in options.items()}))
    except NotImportable as error:
        raise UsageError(str(error)) from error
    sinks = LocalSinks(settings, applications, host)
    async with sinks.started() if hooks else nullcontext():
        yield sinks
