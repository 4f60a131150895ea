"""An OpenTelemetry collector, and the spans that relays export to it."""

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from tests.harness.outbox import Outbox
from tests.servers.base import LOCALHOST

Received = list[tuple[str, ExportTraceServiceRequest]]


@pytest.fixture
def received(outbox: Outbox) -> Iterator[Received]:
    """What the relays of `outbox` export, with the header that they were told to send."""
    requests: Received = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            requests.append((f"{self.path} {self.headers['tenant']}", ExportTraceServiceRequest.FromString(body)))
            self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()

    with HTTPServer((LOCALHOST, 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        outbox.configure({"main": {}, "down": {}})
        outbox.environment |= {
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://{LOCALHOST}:{server.server_port}",
            "OTEL_EXPORTER_OTLP_HEADERS": "tenant=shop",
            "OTEL_SERVICE_NAME": "shop-relay",
            "OTEL_BSP_SCHEDULE_DELAY": "100",
        }
        yield requests
        server.shutdown()


def spans(received: Received) -> list[Any]:
    resources = [resource for _, request in list(received) for resource in request.resource_spans]
    return [span for resource in resources for scope in resource.scope_spans for span in scope.spans]


def attributes(holder: Any) -> dict[str, Any]:
    return {one.key: one.value.string_value or one.value.int_value for one in holder.attributes}
