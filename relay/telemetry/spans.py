"""One span for each batch, with a child for each step, exported by OTLP over HTTP.

A batch holds messages of many traces, so its span has no parent, and links to those traces instead.
"""

import time
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from importlib.metadata import version
from itertools import islice
from typing import Final

from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import Link, SpanKind, StatusCode, get_current_span
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from relay.claims.claim import Claim
from relay.telemetry.traces import Traces
from sinks.base import Message
from sinks.runtime import trace_export

MAX_LINKS: Final = 128
"""The maximum number of links from a batch's span to its writers' spans. This is OpenTelemetry's default limit."""
MAX_HEADER_LENGTH: Final = 200


class Spans(Traces):
    """The `Traces` that exports OpenTelemetry spans."""

    def __init__(self, provider: TracerProvider) -> None:
        self._provider = provider
        self._tracer = provider.get_tracer(trace_export.NAME, version(trace_export.NAME))

    def batch(self, claim: Claim, began: float) -> AbstractContextManager[object]:
        return self._tracer.start_as_current_span(
            f"deliver {claim.sink}",
            kind=SpanKind.PRODUCER,
            attributes={"relay.sink": claim.sink, "messaging.batch.message_count": len(claim.messages)},
            links=_links(claim.messages),
            start_time=_timestamp_ns_ago(time.monotonic() - began),
            # The text of an exception may quote a payload.
            record_exception=False,
            set_status_on_exception=False,
        )

    def step(self, name: str, seconds: float, ago_s: float = 0.0) -> None:
        self._tracer.start_span(name, start_time=_timestamp_ns_ago(seconds + ago_s)).end(_timestamp_ns_ago(ago_s))

    def settled(self, outcomes: Mapping[str, int]) -> None:
        get_current_span().set_attributes({f"relay.messages.{name}": n for name, n in outcomes.items() if n})

    def failed(self, code: str) -> None:
        get_current_span().set_status(StatusCode.ERROR, code)

    def close(self) -> None:
        trace_export.close(self._provider)


def _timestamp_ns_ago(seconds: float) -> int:
    return time.time_ns() - round(seconds * 1e9)


def _links(messages: Sequence[Message]) -> list[Link]:
    """Return a link for each distinct, valid `traceparent` header of `messages`, at most `MAX_LINKS`. Each link carries
    the `message_id` of the first message with that header."""
    parents: dict[str, Message] = {}
    for message in messages:
        parent = message.headers.get("traceparent")
        if isinstance(parent, str) and len(parent) <= MAX_HEADER_LENGTH:
            parents.setdefault(parent, message)
    links = []
    for parent, message in islice(parents.items(), MAX_LINKS):
        context = get_current_span(TraceContextTextMapPropagator().extract({"traceparent": parent})).get_span_context()
        if context.is_valid:
            links.append(Link(context, {"messaging.message.id": str(message.message_id)}))
    return links
