"""The OpenTelemetry span of one attempt of a job. It is a child of the span that has enqueued the job.

The span belongs to the application's tracer provider, or else to the relay's. Only jobs with a `traceparent` header get
a span, and OpenTelemetry is imported when the first such job runs.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, partial
from typing import TYPE_CHECKING, Final

from sinks.basics.events import Events
from sinks.local.message import Message
from sinks.runtime import trace_export
from sinks.runtime.hosting.watcher import WATCHER

if TYPE_CHECKING:
    from opentelemetry.trace import Span

log = Events("sinks.local")

TRACEPARENT: Final = "traceparent"
MAX_HEADER_LENGTH: Final = 512

_current_span: Final[ContextVar[tuple[Message, Span] | None]] = ContextVar("span of the job", default=None)
_set_up_lock: Final = threading.Lock()


class _Tracers:
    """The tracers of this process. The constructor raises `ImportError` if OpenTelemetry is not installed."""

    def __init__(self) -> None:
        from opentelemetry import context, trace
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        self._context = context
        self._trace = trace
        self._propagator = TraceContextTextMapPropagator()
        self._application_tracer = self._relay_tracer = trace.get_tracer(trace_export.NAME)
        with suppress(ImportError, ValueError):  # The relay has logged the reason at its start.
            provider = None if self._application_has_provider() else trace_export.new_provider(os.environ)
            if provider is not None:
                self._relay_tracer = provider.get_tracer(trace_export.NAME)
                WATCHER.at_exit[self] = partial(trace_export.close, provider)

    def _application_has_provider(self) -> bool:
        return not isinstance(self._trace.get_tracer_provider(), self._trace.ProxyTracerProvider)

    def start(self, message: Message) -> Span | None:
        """Start a span, and make it the current one. Return None if the header is invalid."""
        headers = {name: message.headers.get(name) for name in (TRACEPARENT, "tracestate")}
        carrier = {
            name: value for name, value in headers.items() if isinstance(value, str) and len(value) <= MAX_HEADER_LENGTH
        }
        parent = self._propagator.extract(carrier)
        if not self._trace.get_current_span(parent).get_span_context().is_valid:
            return None
        attributes: dict[str, str | int] = {
            "messaging.operation.type": "process",
            "messaging.message.id": str(message.message_id),
            "relay.kind": message.kind,
            "relay.attempt": message.attempts,
        }
        tracer = self._application_tracer if self._application_has_provider() else self._relay_tracer
        span = tracer.start_span(f"run {message.kind}", parent, self._trace.SpanKind.CONSUMER, attributes)
        # Each job has a context of its own, so nothing has to be detached.
        self._context.attach(self._trace.set_span_in_context(span, parent))
        return span


@cache
def _tracers() -> _Tracers | None:
    try:
        return _Tracers()
    except ImportError:
        return None


def start_span(message: Message) -> None:
    """Start a span and make it current in the job's context, unless the job already has a span."""
    if _span_of(message) is not None:
        return
    try:
        with _set_up_lock:
            tracers = _tracers()
        if tracers is None:
            return
        if (span := tracers.start(message)) is not None:
            _current_span.set((message, span))
    except Exception as error:  # noqa: BLE001 - samplers and processors are the application's code
        _log_failure(error)


def fail_span(message: Message, reason: str, error_type: str, traceback: str) -> None:
    """Mark the span of a job as failed, if it has one."""
    if (span := _span_of(message)) is not None:
        from opentelemetry.trace import StatusCode

        span.add_event("exception", {"exception.type": error_type, "exception.stacktrace": traceback})
        span.set_status(StatusCode.ERROR, reason)


def end_span(message: Message) -> None:
    """End the span of a job, if it has one. Call this in the job's context."""
    if (span := _span_of(message)) is not None:
        _current_span.set(None)
        try:
            span.end()
        except Exception as error:  # noqa: BLE001 - as above
            _log_failure(error)


def _span_of(message: Message) -> Span | None:
    entry = _current_span.get()
    return entry[1] if entry is not None and entry[0] is message else None


def _log_failure(error: Exception) -> None:
    log.warning("the span of a job raised %s", type(error).__name__, code="job_span_failed")
