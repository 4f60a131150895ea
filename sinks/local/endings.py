"""Turns the end of a handler into an outcome, and calls the hooks of a failure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from traceback import format_tb
from typing import Any, Final, NamedTuple, TypeGuard

from sinks import base
from sinks.basics.events import Events
from sinks.contract.sources import NO_HANDLER
from sinks.local.definition import Misfit
from sinks.local.event_loop import Wait, call_hook
from sinks.local.handlers import Handler, HandlerMap
from sinks.local.message import Defer, JobFailure, Message, Reject, Retry, Snooze, TimedOut
from sinks.local.options import LocalOptions
from sinks.local.spans import end_span, fail_span
from sinks.local.tracebacks import describe_error, format_error, release_frames
from sinks.runtime.hosting.stop_signal import STOP_SIGNAL

log = Events("sinks.local")

MAX_LOGGED_KINDS: Final = 100
"""The most kinds without a handler that are logged. Writers choose kinds, so their number has no bound."""

SIGNALLED: Final = base.Retry("stopped: it failed right after its relay's stop signal", counted=False)

_missing: set[str] = set()


class Ending(NamedTuple):
    """The result of one run."""

    outcome: base.Outcome
    traceback: str | None = None
    """The text for the log, if the job has failed in a way that it did not ask for."""


DONE: Final = Ending(base.DELIVERED)


class Failures(NamedTuple):
    """The hooks and options with which a sink turns a job's exception into an `Ending`."""

    hooks: Mapping[str, Callable[..., Any]]
    wait: Wait
    options: LocalOptions
    handlers: HandlerMap[Handler] | None = None
    """None in a relay whose jobs run in child processes, because it does not import the application."""

    def conclude(self, error: BaseException, message: Message, stop_outcome: base.Outcome | None = None) -> Ending:
        """Call the hooks, and return the ending of a run that has raised `error`. This clears the error's frames.

        Args:
            stop_outcome: the outcome of a job that was stopped. Only the job's own `Reject` overrides it.
        """
        try:
            if stop_outcome is None and _request_in(error) is None and STOP_SIGNAL.explains(error):
                return Ending(SIGNALLED, self._for_log(error))
            if stop_outcome is None or isinstance(_request_in(error), Reject):
                return self._conclude(error, message)
            if _is_counted(stop_outcome):
                return self._conclude(_timed_out(stop_outcome.reason, error), message)
            return Ending(stop_outcome)
        except BaseException as fault:  # noqa: BLE001 - each attribute of the exception may be the application's code
            kind = base.Reject if self._is_fatal(error, message.kind) else base.Retry
            return Ending(kind(type(error).__name__), after_fault(fault).traceback)
        finally:
            end_span(message)
            with suppress(BaseException):
                release_frames(error)

    def _conclude(self, error: BaseException, message: Message) -> Ending:
        if isinstance(error, Misfit) and not self._rejects_misfits(message.kind):
            # Defer to a made-up destination, so that only payloads with this mismatch are parked, and not their kind.
            return Ending(base.Defer(str(error), f"{message.kind} (arguments {error.group:08x})"))
        request = _request_in(error)
        outcome = _requested_outcome(request or error, message.kind)
        # `raise Retry(…) from error` reports that error to the log and the hooks. A plain `raise Retry(…)` does not.
        unexpected = error if request is None or outcome is None else request.__cause__
        if outcome is None:
            outcome = (base.Reject if self._is_fatal(error, message.kind) else base.Retry)(describe_error(error))
        if isinstance(outcome, base.Reject) or _is_counted(outcome):
            outcome = self._with_tracebacks(outcome, error)
        tracebacks = [] if unexpected is None else [self._for_log(error)]
        is_dead = isinstance(outcome, base.Reject) or (message.is_last_attempt and _is_counted(outcome))
        for key, reported in (("on_error", unexpected), ("on_dead", (request or error) if is_dead else None)):
            if reported is None or key not in self.hooks:
                continue
            if (second := call_hook(self.hooks[key], self.wait, reported, message)) is not None:
                outcome = replace(outcome, reason=f"{outcome.reason}; {key} failed too: {describe_error(second)}")
                tracebacks.append(f"{key} failed too. {self._for_log(second)}")
                release_frames(second)
        if isinstance(outcome, base.Retry | base.Reject) and outcome.traceback is not None:
            # A span cannot be erased later, so it gets the error's text only with `log_error_text`.
            with_text = outcome.traceback_with_text if self.options.log_error_text else None
            fail_span(message, outcome.reason, type(error).__name__, with_text or outcome.traceback)
        release_frames(error)
        return Ending(outcome, "\n\n".join(tracebacks) or None)

    def _is_fatal(self, error: BaseException, kind: str) -> bool:
        handler = None if self.handlers is None else self.handlers.handler(kind)
        return handler is not None and _is_one_of(error, handler.reject_on)

    def _rejects_misfits(self, kind: str) -> bool:
        """Return whether `reject_on` names `JobFailure` itself. A mere `Exception` must not reject misfits."""
        handler = None if self.handlers is None else self.handlers.handler(kind)
        return handler is not None and JobFailure in handler.reject_on

    def _with_tracebacks(self, outcome: base.Retry | base.Reject, error: BaseException) -> base.Retry | base.Reject:
        bare = format_error(error, with_text=False)
        whole = format_error(error, with_text=True) if self.options.store_error_text else bare
        return replace(outcome, traceback=bare, traceback_with_text=None if whole == bare else whole)

    def _for_log(self, error: BaseException) -> str:
        has_text = self.options.log_error_text or isinstance(error, JobFailure)
        hint = "" if has_text else "\n(log_error_text = true adds the exception's text)"
        return format_error(error, with_text=self.options.log_error_text) + hint


def after_fault(error: BaseException) -> Ending:
    """Return the ending of a run after an exception outside its handler."""
    reason = f"{type(error).__name__} outside the job's function"
    return Ending(base.Retry(reason), "".join([*format_tb(error.__traceback__), reason]))


def not_started(error: Exception) -> Ending:
    """Return the ending of a job for which there is no thread or process."""
    return Ending(base.Defer(error.reason if isinstance(error, base.SinkUnavailable) else f"not started: {error}"))


def no_handler(kind: str) -> Ending:
    """Return the ending of a message whose kind has no handler, and log that kind once."""
    if kind not in _missing and len(_missing) < MAX_LOGGED_KINDS:
        _missing.add(kind)
        log.warning("no handler for kind %s", kind, code="handler_missing")
    return Ending(base.Defer(NO_HANDLER, kind))


def _timed_out(reason: str, error: BaseException) -> TimedOut:
    """Return the failure of a job that has ended with `error` after its timeout."""
    failure = TimedOut(reason).with_traceback(error.__traceback__)
    # If the job has turned the interrupt into another exception, only that one's chain shows where the job was.
    failure.__context__ = error if isinstance(error, Exception | BaseExceptionGroup) else error.__context__
    return failure


def _is_one_of(error: BaseException, classes: tuple[type[BaseException], ...]) -> bool:
    """Return whether an exception, or else each member of its group, is of one of these classes."""
    if issubclass(type(error), classes):
        return True
    return isinstance(error, BaseExceptionGroup) and all(_is_one_of(one, classes) for one in error.exceptions)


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
