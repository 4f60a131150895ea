"""The export of our own OpenTelemetry spans, by OTLP over HTTP. The library is imported only if the export is on."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider

NAME: Final = "outbox-relay"
CLOSE_TIMEOUT_S: Final = 2.0


def new_provider(env: Mapping[str, str]) -> TracerProvider | None:
    """Return a provider of our own if the `OTEL_…` variables in `env` enable tracing. The global one belongs to the
    application, whose handlers may run in this process.

    Raises:
        ImportError: the library is missing.
        ValueError: a variable has a wrong value.
    """
    endpoint = env.get("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT") or env.get("OTEL_EXPORTER_OTLP_ENDPOINT")
    exporter = env.get("OTEL_TRACES_EXPORTER", "").lower() or ("otlp" if endpoint else "none")
    if exporter == "none" or env.get("OTEL_SDK_DISABLED", "").lower() == "true":
        return None
    protocol = env.get("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL") or env.get("OTEL_EXPORTER_OTLP_PROTOCOL")
    if exporter != "otlp":
        raise ValueError(f'OTEL_TRACES_EXPORTER: expected "otlp" or "none", got "{exporter}"')
    if protocol and protocol != "http/protobuf":
        raise ValueError(f'OTEL_EXPORTER_OTLP_PROTOCOL: expected "http/protobuf", got "{protocol}"')

    from importlib.metadata import version

    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.resources import OTELResourceDetector, Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    try:
        resource = Resource.create({"service.name": NAME, "service.version": version(NAME)})
        provider = TracerProvider(resource=resource.merge(OTELResourceDetector().detect()), shutdown_on_exit=False)
        provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    except ValueError as error:
        raise ValueError(f"an OTEL_ variable has a wrong value: {error}") from error
    return provider


def close(provider: TracerProvider) -> None:
    """Export the remaining spans, within `CLOSE_TIMEOUT_S`. The exporter retries for longer than a stop may take."""
    flush = threading.Thread(target=provider.shutdown, name="traces", daemon=True)
    flush.start()
    flush.join(CLOSE_TIMEOUT_S)
