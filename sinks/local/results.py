"""Turns a handler's result or exception into an outcome, and calls the failure hooks."""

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
"""The maximum number of kinds to log as having no handler. Writers can invent any number of kinds."""

SIGNALLED: Final = base.Retry("stopped: it failed right after its relay's stop signal", counted=False)

_logged_missing_kinds: set[str] = set()


class RunResult(NamedTuple):
    """The result of one run."""

    outcome: base.Outcome
    traceback: str | None = None
    """The traceback for the log, if the job failed unexpectedly."""


DONE: Final = RunResult(base.DELIVERED)


class Failures(NamedTuple):
    """The hooks and options with which a sink turns a job's exception into a `RunResult`."""

    hooks: Mapping[str, Callable[..., Any]]
    wait: Wait
    options: LocalOptions
    handlers: HandlerMap[Handler] | None = None
    """None in a relay whose jobs run in child processes, because it does not import the application."""

    def conclude(self, error: BaseException, message: Message, stop_outcome: base.Outcome | None = None) -> RunResult:
        """Call the hooks, and return the result of a run that has raised `error`. This clears the error's frames.

        Args:
            stop_outcome: the outcome of a job that was stopped. Only the job's own `Reject` overrides it.
        """
        try:
            if stop_outcome is None and _outcome_request(error) is None and STOP_SIGNAL.explains(error):
                return RunResult(SIGNALLED, self._format_for_log(error))
            if stop_outcome is None or isinstance(_outcome_request(error), Reject):
                return self._conclude(error, message)
            if _is_counted(stop_outcome):
                return self._conclude(_timed_out(stop_outcome.reason, error), message)
            return RunResult(stop_outcome)
        except BaseException as fault:  # noqa: BLE001 - each attribute of the exception may be the application's code
            outcome_class = base.Reject if self._is_fatal(error, message.kind) else base.Retry
            return RunResult(outcome_class(type(error).__name__), internal_error_result(fault).traceback)
        finally:
            end_span(message)
            with suppress(BaseException):
                release_frames(error)

    def _conclude(self, error: BaseException, message: Message) -> RunResult:
        if isinstance(error, Misfit) and not self._rejects_misfits(message.kind):
            # Defer to a synthetic destination, so that the relay parks only the payloads with this mismatch, and not
            # all messages of the kind.
            return RunResult(base.Defer(str(error), f"{message.kind} (arguments {error.group:08x})"))
        request = _outcome_request(error)
        outcome = _requested_outcome(request or error, message.kind)
        # `raise Retry(…) from error` reports that error to the log and the hooks. A plain `raise Retry(…)` does not.
        unexpected_error = error if request is None or outcome is None else request.__cause__
        if outcome is None:
            outcome_class = base.Reject if self._is_fatal(error, message.kind) else base.Retry
            outcome = outcome_class(describe_error(error))
        if isinstance(outcome, base.Reject) or _is_counted(outcome):
            outcome = self._with_tracebacks(outcome, error)
        tracebacks = [] if unexpected_error is None else [self._format_for_log(error)]
        is_dead = isinstance(outcome, base.Reject) or (message.is_last_attempt and _is_counted(outcome))
        for hook_name, hook_argument in (
            ("on_error", unexpected_error),
            ("on_dead", (request or error) if is_dead else None),
        ):
            if hook_argument is None or hook_name not in self.hooks:
                continue
            if (hook_error := call_hook(self.hooks[hook_name], self.wait, hook_argument, message)) is not None:
                outcome = replace(
                    outcome, reason=f"{outcome.reason}; {hook_name} failed too: {describe_error(hook_error)}"
                )
                tracebacks.append(f"{hook_name} failed too. {self._format_for_log(hook_error)}")
                release_frames(hook_error)
        if isinstance(outcome, base.Retry | base.Reject) and outcome.traceback is not None:
            # A span cannot be erased later, so it gets the error's text only with `log_error_text`.
            with_text = outcome.traceback_with_text if self.options.log_error_text else None
            fail_span(message, outcome.reason, type(error).__name__, with_text or outcome.traceback)
        release_frames(error)
        return RunResult(outcome, "\n\n".join(tracebacks) or None)

    def _is_fatal(self, error: BaseException, kind: str) -> bool:
        handler = None if self.handlers is None else self.handlers.handler(kind)
        return handler is not None and _is_one_of(error, handler.reject_on)

    def _rejects_misfits(self, kind: str) -> bool:
        """Return whether `reject_on` lists `JobFailure` itself. Listing `Exception` must not reject a `Misfit`."""
        handler = None if self.handlers is None else self.handlers.handler(kind)
        return handler is not None and JobFailure in handler.reject_on

    def _with_tracebacks(self, outcome: base.Retry | base.Reject, error: BaseException) -> base.Retry | base.Reject:
        without_text = format_error(error, with_text=False)
        full_traceback = format_error(error, with_text=True) if self.options.store_error_text else without_text
        return replace(
            outcome,
            traceback=without_text,
            traceback_with_text=None if full_traceback == without_text else full_traceback,
        )

    def _format_for_log(self, error: BaseException) -> str:
        has_text = self.options.log_error_text or isinstance(error, JobFailure)
        hint = "" if has_text else "\n(log_error_text = true adds the exception's text)"
        return format_error(error, with_text=self.options.log_error_text) + hint


def internal_error_result(error: BaseException) -> RunResult:
    """Return the result of a run after an exception outside its handler."""
    reason = f"{type(error).__name__} outside the job's function"
    return RunResult(base.Retry(reason), "".join([*format_tb(error.__traceback__), reason]))


def not_started(error: Exception) -> RunResult:
    """Return the result of a job for which no thread or process could be started."""
    return RunResult(base.Defer(error.reason if isinstance(error, base.SinkUnavailable) else f"not started: {error}"))


def no_handler(kind: str) -> RunResult:
    """Return the result of a message whose kind has no handler, and log that kind once."""
    if kind not in _logged_missing_kinds and len(_logged_missing_kinds) < MAX_LOGGED_KINDS:
        _logged_missing_kinds.add(kind)
        log.warning("no handler for kind %s", kind, code="handler_missing")
    return RunResult(base.Defer(NO_HANDLER, kind))


def _timed_out(reason: str, error: BaseException) -> TimedOut:
    """Return the failure of a job that has ended with `error` after its timeout."""
    failure = TimedOut(reason).with_traceback(error.__traceback__)
    # If the job turned the interrupt into another exception, keep that exception's chain. Nothing else shows where the
    # job was interrupted.
    failure.__context__ = error if isinstance(error, Exception | BaseExceptionGroup) else error.__context__
    return failure


def _is_one_of(error: BaseException, classes: tuple[type[BaseException], ...]) -> bool:
    """Return whether an exception, or else each member of its group, is of one of these classes."""
    if issubclass(type(error), classes):
        return True
    return isinstance(error, BaseExceptionGroup) and all(_is_one_of(member, classes) for member in error.exceptions)


def _outcome_request(error: BaseException) -> BaseException | None:
    """Return the `Retry`, `Snooze`, `Reject` or `Defer` that the job raised, or None.

    A `TaskGroup` wraps exceptions in a group. A group counts only if it contains no other types of exception.
    """
    if isinstance(error, BaseExceptionGroup):
        requests = [_outcome_request(member) for member in error.exceptions]
        return None if None in requests else requests[0]
    return error if isinstance(error, Retry | Snooze | Reject | Defer) else None


def _is_counted(outcome: base.Outcome) -> TypeGuard[base.Retry]:
    return isinstance(outcome, base.Retry) and outcome.counted


def _requested_outcome(error: BaseException, kind: str) -> base.Retry | base.Reject | base.Defer | None:
    """Return the outcome that an exception of `sinks.local` asks for; None for any other exception."""
    try:
        if isinstance(error, Retry | Snooze):
            return base.Retry(_plain_str(error.reason), float(error.after), counted=isinstance(error, Retry))
        if isinstance(error, Reject):
            return base.Reject(_plain_str(error.reason))
        if isinstance(error, Defer):
            return base.Defer(_plain_str(error.reason), kind)
    except Exception:  # noqa: BLE001 - an application's subclass may lack these attributes
        text = "handler for kind %s raised a %s whose reason cannot be read"
        log.warning(text, kind, type(error).__name__, code="handler_error_unreadable")
    return None


def _plain_str(reason: object) -> str:
    """Return a reason as a plain `str`. The application may pass any object, such as its own exception."""
    return "".join(str(reason))
