"""A webhook receiver in a thread, whose answers a test decides."""

from __future__ import annotations

import ssl
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from email.message import Message as Headers
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.servers.base import LOCALHOST
from tests.servers.serving import serving


class Request(NamedTuple):
    target: str
    """The path and query, as they were sent."""
    headers: Headers
    body: bytes


class Raw(NamedTuple):
    """An answer of these bytes, after which the connection is closed."""

    chunks: Iterable[bytes] = ()


Answer = int | tuple[int, Mapping[str, str]] | Raw
"""A status, with headers or without."""


@dataclass
class Receiver:
    url: str = ""
    port: int = 0
    answer: Callable[[Request], Answer] = lambda request: 204
    requests: list[Request] = field(default_factory=list)
    accepted: list[Request] = field(default_factory=list)
    ended: threading.Event = field(default_factory=threading.Event)
    """Set when the server stops: an answer that hangs waits for it."""

    def hang(self, request: Request) -> Answer:
        self.ended.wait()
        return Raw()


class _Server(ThreadingHTTPServer):
    request_queue_size = 256

    def handle_error(self, request: object, client_address: object) -> None:
        """Clients break connections off on purpose."""


@contextmanager
def run_receiver(tls: tuple[Path, Path] | None = None, client: Path | None = None) -> Iterator[Receiver]:
    """`tls`: the files of a certificate and its key. `client`: the certificate that a client must show."""
    receiver = Receiver()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_POST(self) -> None:
            # `self.path` has lost leading slashes.
            target = self.requestline.split()[1]
            request = Request(target, self.headers, self.rfile.read(int(self.headers.get("Content-Length", 0))))
            receiver.requests.append(request)
            answer = receiver.answer(request)
            if isinstance(answer, Raw):
                self.close_connection = True
                with suppress(OSError):
                    for chunk in answer.chunks:
                        self.wfile.write(chunk)
                return
            status, headers = (answer, {}) if isinstance(answer, int) else answer
            if 200 <= status < 300:
                receiver.accepted.append(request)
            self.send_response_only(status)
            for name, value in {"Content-Length": "0", **headers}.items():
                self.send_header(name, value)
            self.end_headers()

        do_CONNECT = do_DELETE = do_GET = do_PUT = do_POST

        def log_message(self, *_: object) -> None:
            pass

    server = _Server((LOCALHOST, 0), Handler)
    with serving(server, "webhooks", tls) as receiver.port:
        if client:
            server.socket.context.load_verify_locations(client)
            server.socket.context.verify_mode = ssl.CERT_REQUIRED
        receiver.url = f"{'https' if tls else 'http'}://{LOCALHOST}:{receiver.port}"
        try:
            yield receiver
        finally:
            receiver.ended.set()


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with run_receiver() as running:
        yield running
