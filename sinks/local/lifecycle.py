"""The start and the stop of an application in a process: its imports, and the hooks `on_start` and `on_stop`."""

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any

from sinks.basics.events import Events
from sinks.local.django_connections import watch_pools
from sinks.local.django_isolation import isolated
from sinks.local.django_setup import django_set_up
from sinks.local.event_loop import Wait, call_hook
from sinks.local.handlers import Application, HandlerMap, NotImportable, load
from sinks.local.options import LocalOptions
from sinks.local.tracebacks import describe_error, format_error
from sinks.runtime.hosting.watcher import WATCHER

log = Events("sinks.local")

_completed_start_hooks: set[str] = set()
"""The `on_start` hooks that have run. Each runs once per process, across all workers, sinks and reloads."""


def start_application(options: LocalOptions, wait: Wait) -> Application:
    """Set Django up, import the application, call `on_start`, and register `on_stop` with the watcher.

    Raises:
        NotImportable: an import or `on_start` has failed.
    """
    with suppress(AttributeError, ValueError):  # The application may have replaced or closed the stream.
        sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]  # A crash would lose what jobs print.
    with django_set_up():
        application = _with_isolation(load(options))
        watch_pools()
        if options.on_start is not None and options.on_start not in _completed_start_hooks:
            if (error := call_hook(application.hooks["on_start"], wait)) is not None:
                raise NotImportable(f"on_start {options.on_start}: {describe_error(error)}") from error
            _completed_start_hooks.add(options.on_start)
    watch_pools()  # `on_start` may have imported Django.
    if options.on_stop is not None:
        WATCHER.at_exit[options.on_stop] = partial(
            _call_on_stop, application.hooks["on_stop"], wait, options.log_error_text
        )
    return application


@lru_cache(64)
def log_import_failure(reason: str, trace: str | None) -> None:
    """Log a failure of `start_application` once, although the relay keeps trying."""
    if trace is not None:
        log.warning("jobs cannot be started", code="import_failed", reason=reason, exception=trace)


def _with_isolation(application: Application) -> Application:
    """Wrap the handlers and hooks so that they get working Django connections of their own.

    The test helper `run_jobs` skips this step, because a test manages its own connections.
    """
    handlers = {
        kind: handler._replace(run=isolated(handler.run, is_async=handler.is_async))
        for kind, handler in application.handlers.by_kind.items()
    }
    hooks = {key: isolated(hook, keeps_tenant=key == "on_start") for key, hook in application.hooks.items()}
    return Application(HandlerMap(handlers), hooks)


def _call_on_stop(hook: Callable[[], Any], wait: Wait, with_text: bool) -> None:
    if (error := call_hook(hook, wait)) is not None:
        log.warning("on_stop failed: %s", format_error(error, with_text=with_text), code="hook_failed")
