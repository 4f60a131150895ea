"""Runs the handlers of an application's own `relay.toml` in a test's thread. It needs the extra `relay`."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import copy_context
from functools import partial
from pathlib import Path
from typing import cast

from relay.config.load import load as load_settings
from relay.config.settings import UNROUTED, Settings
from relay.errors import UsageError
from sinks.local.event_loop import Wait, call_hook, wait_in_this_thread
from sinks.local.execution import Execution
from sinks.local.handlers import Application, NotImportable, load
from sinks.local.message import Message
from sinks.local.options import LocalOptions
from sinks.patterns import matches


class LocalSinks:
    """The local sinks of a configuration, with their applications by sink."""

    def __init__(self, settings: Settings, applications: dict[str, Application], wait: Wait) -> None:
        self._settings = settings
        self._applications = applications
        self._wait = wait

    def takers(self, message: Message, sink: str) -> list[str]:
        """Return the local sinks that would run a message of `sink`. A test's database need not have the routes."""
        sinks = {sink}
        if sink == UNROUTED:
            sinks = {route.sink for route in self._settings.routes if matches(route.kind, message.kind)}
            if not sinks:
                raise UsageError(f'{self._settings.sources.file}: no route matches the kind "{message.kind}"')
        return [name for name in self._applications if name in sinks or self._consumes(name, sinks, message.kind)]

    def _consumes(self, name: str, sinks: set[str], kind: str) -> bool:
        consume = cast(LocalOptions, self._settings.sinks[name].options).consume
        return consume is not None and consume.sink in sinks and any(matches(one, kind) for one in consume.kinds)

    def run(self, message: Message, sink: str) -> None:
        """Run a message in each local sink that takes it, and pass on a handler's exception."""
        for name in self.takers(message, sink):
            if (handler := self._applications[name].handlers.handler(message.kind)) is None:
                raise UsageError(f'sink "{name}" has no job or handler for the kind "{message.kind}"')
            _raise(copy_context().run(Execution(message).run, handler.run, lambda: None, self._wait))


@contextmanager
def local_sinks(config: str | os.PathLike[str] | None) -> Iterator[LocalSinks]:
    """Import the local sinks of a configuration. Call `on_start` before the block, and `on_stop` after it."""
    with suppress(RuntimeError):
        asyncio.get_running_loop()
        raise UsageError("run_jobs needs an event loop of its own: call await asyncio.to_thread(outbox.run_jobs)")
    # The test's connection stands in for the database, whose URL may be a secret that tests lack.
    env = {**os.environ, "RELAY_DATABASE_URL": "postgresql://"}
    settings = load_settings(None if config is None else Path(config), env, brokers=False)
    options = {name: one.options for name, one in settings.sinks.items() if isinstance(one.options, LocalOptions)}
    if not options:
        raise UsageError(f'{settings.sources.file or "no relay.toml is here"}: expected a sink with type = "local"')
    try:
        applications = {name: load(one) for name, one in options.items()}
    except NotImportable as error:
        raise UsageError(str(error)) from error
    with asyncio.Runner() as runner:
        wait = partial(wait_in_this_thread, runner.get_loop())
        _call_hooks(applications, "on_start", wait)
        try:
            yield LocalSinks(settings, applications, wait)
        finally:
            _call_hooks(applications, "on_stop", wait)


def _call_hooks(applications: dict[str, Application], key: str, wait: Wait) -> None:
    for hook in dict.fromkeys(one.hooks[key] for one in applications.values() if key in one.hooks):
        _raise(call_hook(hook, wait))


def _raise(error: BaseException | None) -> None:
    if error is not None:
        raise error
