"""The HTTP server of a relay's health checks and metrics: `/livez` (also `/healthz`), `/readyz` and `/metrics`."""

import json
import socket
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from socketserver import ThreadingMixIn
from typing import Any, NamedTuple
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer, make_server

from prometheus_client import CollectorRegistry, make_wsgi_app

from relay.config.http import split_address
from relay.errors import UsageError

MAX_CONNECTIONS = 32
REQUEST_TIMEOUT_S = 5.0
"""Seconds for a whole request: a client that drips bytes must not hold a thread."""


class HealthResult(NamedTuple):
    """The result of a liveness or readiness check."""

    good: bool
    detail: Mapping[str, Any]
    """Fields for the JSON body of the response."""


class _Server(ThreadingMixIn, WSGIServer):
    """A server with one thread per request. It limits connections, so that clients cannot exhaust threads or
    descriptors."""

    daemon_threads = True
    block_on_close = False
    request_queue_size = 128

    def __init__(self, address: tuple[str, int], handler: type[WSGIRequestHandler]) -> None:
        self._accepted_at: dict[socket.socket, float] = {}
        self._lock = threading.Lock()
        super().__init__(address, handler)

    def get_request(self) -> tuple[socket.socket, Any]:
        try:
            return super().get_request()
        except OSError:
            # This happens when descriptors run out. The connection stays pending, so without a pause this thread would
            # spin.
            time.sleep(0.2)
            raise

    def process_request(self, request: Any, client_address: Any) -> None:
        with self._lock:
            if len(self._accepted_at) >= MAX_CONNECTIONS:
                # Drop the oldest connection, so that a quick client, such as a health check, is still served.
                oldest_request = next(iter(self._accepted_at))
                del self._accepted_at[oldest_request]
                _hang_up(oldest_request)
            self._accepted_at[request] = time.monotonic()
        super().process_request(request, client_address)

    def service_actions(self) -> None:
        """Close connections older than `REQUEST_TIMEOUT_S`. `serve_forever` calls this at least twice a second."""
        cutoff = time.monotonic() - REQUEST_TIMEOUT_S
        with self._lock:
            for request, accepted_at in self._accepted_at.items():
                if accepted_at < cutoff:
                    _hang_up(request)

    def shutdown_request(self, request: Any) -> None:
        with self._lock:
            self._accepted_at.pop(request, None)
        super().shutdown_request(request)

    def handle_error(self, request: Any, client_address: Any) -> None:
        pass  # A client that disconnects or sends nothing is not worth a log line.


class _ServerV6(_Server):
    address_family = socket.AF_INET6


def _hang_up(request: socket.socket) -> None:
    with suppress(OSError):  # The client may have disconnected already.
        request.shutdown(socket.SHUT_RDWR)


class _QuietHandler(WSGIRequestHandler):
    timeout = REQUEST_TIMEOUT_S

    def log_message(self, format: str, *args: Any) -> None:
        pass


class HttpServer:
    """Serves the health endpoints and `/metrics` from its creation until `close`.

    Args:
        address: ``HOST:PORT``, ``[::1]:PORT`` for IPv6; an empty host is every IPv4 address, port 0 a free one.
        live: the check behind `/livez` and `/healthz`. The status is 200 if its result is good, else 503.
        ready: the same for `/readyz`.
        origin: where the address is configured, for errors.

    Raises:
        UsageError: the address is malformed or taken.
    """

    def __init__(
        self,
        address: str,
        registry: CollectorRegistry,
        live: Callable[[], HealthResult],
        ready: Callable[[], HealthResult],
        origin: str = "--http",
    ) -> None:
        metrics: Callable[..., Iterable[bytes]] = make_wsgi_app(registry)
        checks = {"/livez": live, "/healthz": live, "/readyz": ready}

        def app(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
            path = environ["PATH_INFO"]
            if path == "/metrics":
                return metrics(environ, start_response)
            if path in checks:
                is_healthy, detail = checks[path]()
                status = "200 OK" if is_healthy else "503 Service Unavailable"
            else:
                status = "404 Not Found"
                is_healthy = False
                detail = {"paths": [*checks, "/metrics"]}
            start_response(status, [("Content-Type", "application/json"), ("Cache-Control", "no-store")])
            return [json.dumps({"ok": is_healthy, **detail}).encode() + b"\n"]

        try:
            host, port = split_address(address)
            self._server = make_server(host, port, app, _ServerV6 if ":" in host else _Server, _QuietHandler)
        except ValueError as error:
            raise UsageError(f"{origin}: expected {error}, got {address}") from error
        except OSError as error:
            raise UsageError(f"{origin}: cannot listen on {address}: {error.strerror}") from error
        self.port = self._server.server_port
        self._thread = threading.Thread(target=self._server.serve_forever, name="http", daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
