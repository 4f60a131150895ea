"""Finds the handler of a message's kind, imports it, calls it, and turns the result into an outcome."""

from __future__ import annotations

import importlib
import os
import pkgutil
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from functools import partial
from inspect import isawaitable, signature
from pathlib import Path
from traceback import FrameSummary, extract_tb, format_exception
from typing import Any, NamedTuple

from sinks import base
from sinks.events import Events
from sinks.local.message import Defer, Message, Reject, Retry
from sinks.local.options import LocalOptions as LocalOptions
from sinks.patterns import matches


class Handler(NamedTuple):
    """A handler and the `on_error` hook, both functions of the application. Each may be async."""

    run: Callable[[Message], Any]
    on_error: Callable[[BaseException, Message], Any] | None


Wait = Callable[[Coroutine[Any, Any, BaseException | None]], BaseException | None]
"""A function that runs a handler's coroutine on an event loop, blocks until it ends, and returns its exception or
None."""
OnTraceback = Callable[[str, str], None] | None
"""A callback that gets a message's kind and the traceback of its failed handler.

None unless debug logging is on: a traceback may quote a payload.
"""

log = Events("sinks.local")


class NotImportable(Exception):
    """A handler cannot be imported. The text names the handler and the cause."""


class HandlerMap:
    """Finds the handler of a kind: its own, else that of the first pattern that matches. `handlers`: `module:function`
    by kind; in a kind, * stands for any run of characters, ? for one."""

    def __init__(self, handlers: Mapping[str, str]) -> None:
        self._exact = dict(handlers)
        self._patterns = [(kind, name) for kind, name in handlers.items() if {"*", "?"} & {*kind}]

    def handler(self, kind: str) -> str | None:
        """Return the `module:function` that handles a kind; None if nothing matches."""
        exact = self._exact.get(kind)
        return exact or next((name for pattern, name in self._patterns if matches(pattern, kind)), None)


def load(names: Iterable[str], on_error: str | None = None) -> dict[str, Handler]:
    """Import the handlers `names` and the hook `on_error`, each a `module:function`; return a `Handler` by name.

    Adds the current directory to `sys.path`. Raises `NotImportable` if an import fails.
    """
    here = os.getcwd()
    if here not in sys.path:
        sys.path.insert(0, here)
    # A module may have appeared since a first try failed.
    importlib.invalidate_caches()
    hook = None if on_error is None else _load(on_error, 2)
    return {name: Handler(_load(name, 1), hook) for name in sorted(set(names))}


def _load(name: str, arguments: int) -> Callable[..., Any]:
    """Import the function `name`, which must accept so many positional arguments: else every message would fail."""
    try:
        found = pkgutil.resolve_name(name)
    except (ImportError, AttributeError) as error:
        raise NotImportable(f"handler {name}: {type(error).__name__}: {error}") from error
    except BaseException as error:
        raise NotImportable(f"handler {name}: {describe_error(error)}") from error
    if not callable(found):
        raise NotImportable(f"handler {name}: expected a function, got {type(found).__name__}")
    function: Callable[..., Any] = found
    try:
        # A decorator may supply arguments, so the signature of what it wraps says nothing.
        taken = signature(function, follow_wrapped=False)
    except (TypeError, ValueError):  # Some built-in functions have none.
        return function
    try:
        taken.bind(*[None] * arguments)
    except TypeError as error:
        wanted = "the message" if arguments == 1 else "the error and the message"
        raise NotImportable(f"handler {name}: expected a function that takes {wanted}: {error}") from None
    return function


def call(handler: Handler, message: base.Message, wait: Wait, on_traceback: OnTraceback) -> base.Outcome:
    """Run a handler for a message, and return the outcome: `DELIVERED` if it returns, or the one that it asks for by
    raising `Retry`, `Reject` or `Defer`. Any other exception goes to `on_traceback` and the `on_error` hook, and gives
    a `Retry`. `wait` runs async functions."""
    return outcome_of(_raised_by(partial(handler.run, Message(message)), wait), handler, message, wait, on_traceback)


async def run_async(handler: Handler, message: base.Message) -> BaseException | None:
    """Run an async handler, and return its exception or None."""
    try:
        await handler.run(Message(message))
    except BaseException as error:  # noqa: BLE001 - some exceptions would end the event loop
        return error
    return None


def outcome_of(
    error: BaseException | None, handler: Handler, message: base.Message, wait: Wait, on_traceback: OnTraceback
) -> base.Outcome:
    """Return the outcome of a handler that has raised `error`, or None. See `call`."""
    if error is None:
        return base.DELIVERED
    if requested := _requested_outcome(error, message.kind):
        return requested
    if on_traceback is not None:
        on_traceback(message.kind, "".join(format_exception(error)))
    reason = describe_error(error)
    if handler.on_error and (second := _raised_by(partial(handler.on_error, error, Message(message)), wait)):
        reason += f"; on_error failed too: {describe_error(second)}"
    return base.Retry(reason)


def _raised_by(function: Callable[[], Any], wait: Wait) -> BaseException | None:
    try:
        result = function()
        return wait(catch_async(result)) if result is not None and isawaitable(result) else None
    except BaseException as error:  # noqa: BLE001 - sys.exit() in a job must not end the relay
        return error


def _requested_outcome(error: BaseException, kind: str) -> base.Outcome | None:
    """Return the outcome that a `Retry`, `Reject` or `Defer` exception requests; None for any other exception."""
    try:
        if isinstance(error, Retry):
            return base.Retry(_text(error.reason), float(error.after))
        if isinstance(error, Reject):
            return base.Reject(_text(error.reason))
        if isinstance(error, Defer):
            return base.Defer(_text(error.reason), kind)
    except Exception:  # noqa: BLE001 - a subclass of the application's may lack what ours set
        text = "handler for kind %s raised a %s whose reason cannot be read"
        log.warning(text, kind, type(error).__name__, code="handler_error_unreadable")
    return None


def _text(reason: object) -> str:
    """Return a reason as a plain `str`. The application may pass any object, such as its own exception."""
    return "".join(str(reason))


async def catch_async(awaitable: Awaitable[Any]) -> BaseException | None:
    """Await `awaitable`, and return its exception or None. Some exceptions would otherwise end the event loop."""
    try:
        await awaitable
    except BaseException as error:  # noqa: BLE001 - as above
        return error
    return None


def describe_error(error: BaseException) -> str:
    """Return an exception's type and location: `KeyError at shop/jobs.py:7`.

    Its text is left out, because it may quote a payload.
    """
    ours = {__file__, importlib.__file__, pkgutil.__file__}
    frames = [frame for frame in extract_tb(error.__traceback__) if frame.filename not in ours]
    places = list(dict.fromkeys(_place(frame) for frame in frames if not frame.filename.startswith("<")))
    if not places:
        return type(error).__name__
    return f"{type(error).__name__} at {places[0]}" + (f", from {places[-1]}" if len(places) > 1 else "")


def _place(frame: FrameSummary) -> str:
    path = Path(frame.filename)
    try:
        path = path.relative_to(Path.cwd())
    except ValueError:
        path = Path(*path.parts[-2:])
    return f"{path}:{frame.lineno}"
