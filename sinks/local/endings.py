"""Turns the end of a handler into an outcome, and calls the hooks of a failure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple, TypeGuard

from sinks import base
from sinks.events import Events
from sinks.local.event_loop import Wait, call_hook
from sinks.local.message import Defer, Message, Reject, Retry, Snooze, TimedOut
from sinks.local.tracebacks import describe_error, format_error, release_frames
from sinks.sources import NO_HANDLER

log = Events("sinks.local")

MAX_LOGGED_KINDS: Final = 100
"""The most kinds without a handler that are logged. Writers choose kinds, so their number has no bound."""

_missing: set[str] = set()


class Ending(NamedTuple):
    """The result of one run."""

    outcome: base.Outcome
    traceback: str | None = None
    """The text for the log, if the job has failed in a way that it did not ask for."""


DONE: Final = Ending(base.DELIVERED)


class Failures(NamedTuple):
    """What a sink does about a job's exception."""

    hooks: Mapping[str, Callable[..., Any]]
    wait: Wait
    with_text: bool
    """True if tracebacks have the texts of exceptions."""

    def conclude(self, error: BaseException, message: Message, stop_outcome: base.Outcome | None = None) -> Ending:
        """Return the ending of a run that has raised `error`, after calling the hooks. The error is then used up.

        Args:
            stop_outcome: the outcome of a job that was stopped. Only the job's own `Reject` overrides it.
        """
        request = _request_in(error)
        try:
            if stop_outcome is None or isinstance(request, Reject):
                return self._conclude(request or error, message)
            if _is_counted(stop_outcome):
                return self._conclude(TimedOut(stop_outcome.reason).with_traceback(error.__traceback__), message)
            return Ending(stop_outcome)
        finally:
            release_frames(error)

    def _conclude(self, error: BaseException, message: Message) -> Ending:
        requested = _requested_outcome(error, message.kind)
        outcome = requested or base.Retry(describe_error(error))
        tracebacks = [] if requested else [format_error(error, with_text=self.with_text)]
        is_dead = isinstance(outcome, base.Reject) or (message.is_last_attempt and _is_counted(outcome))
        for key, applies in (("on_error", requested is None), ("on_dead", is_dead)):
            if applies and key in self.hooks and (second := call_hook(self.hooks[key], self.wait, error, message)):
                outcome = replace(outcome, reason=f"{outcome.reason}; {key} failed too: {describe_error(second)}")
                tracebacks.append(f"{key} failed too. {format_error(second, with_text=self.with_text)}")
                release_frames(second)
        release_frames(error)
        return Ending(outcome, "\n\n".join(tracebacks) or None)


def not_started(error: Exception) -> Ending:
    """Return the ending of a job for which there is no thread or process."""
    return Ending(base.Defer(error.reason if isinstance(error, base.SinkUnavailable) else f"not started: {error}"))


def no_handler(kind: str) -> Ending:
    """Return the ending of a message whose kind has no handler, and log that kind once."""
    if kind not in _missing and len(_missing) < MAX_LOGGED_KINDS:
        _missing.add(kind)
        log.warning("no handler for kind %s", kind, code="handler_missing")
    return Ending(base.Defer(NO_HANDLER, kind))


def _request_in(error: BaseException) -> BaseException | None:
    """Return the exception that asks for an outcome. A `TaskGroup` wraps it in a group, which must have no others."""
    if isinstance(error, BaseExceptionGroup):
        requests = [_request_in(one) for one in error.exceptions]
        return None if None in requests else requests[0]
    return error if isinstance(error, Retry | Snooze | Reject | Defer) else None


def _is_counted(outcome: base.Outcome) -> TypeGuard[base.Retry]:
    return isinstance(outcome, base.Retry) and outcome.counted


def _requested_outcome(error: BaseException, kind: str) -> base.Retry | base.Reject | base.Defer | None:
    """Return the outcome that an exception of `sinks.local` asks for; None for any other exception."""
    try:
        if isinstance(error, Retry | Snooze):
            return base.Retry(_text(error.reason), float(error.after), counted=isinstance(error, Retry))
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
