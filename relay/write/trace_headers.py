"""The headers by which an OpenTelemetry trace continues from an enqueue into its job."""

import sys
from collections.abc import Mapping
from typing import Any


def with_trace(headers: Any) -> Any:
    """Add the current span's W3C trace context to the headers, unless they already have a `traceparent`.

    Baggage is not propagated, because it may hold personal data. Invalid headers are returned unchanged.
    """
    # An application that has not imported OpenTelemetry has no spans. The function can also be missing while another
    # thread is still importing the module.
    if (current_span := getattr(sys.modules.get("opentelemetry.trace"), "get_current_span", None)) is None:
        return headers
    span_context = current_span().get_span_context()
    if not span_context.is_valid or not isinstance(headers, Mapping | None) or "traceparent" in (headers or ()):
        return headers
    state = {"tracestate": span_context.trace_state.to_header()} if span_context.trace_state else {}
    return {
        "traceparent": f"00-{span_context.trace_id:032x}-{span_context.span_id:016x}-{span_context.trace_flags:02x}",
        **state,
        **(headers or {}),
    }
