"""The dashboard on a port: in the main thread, or in a thread beside a relay."""

import asyncio
import signal
import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any, Self

import uvicorn

from relay.config.dashboard import read_dashboard
from relay.config.http import split_address
from relay.config.settings import Settings
from relay.dashboard.app import application
from relay.dashboard.site import Site
from relay.errors import UsageError
from relay.runtime.log import log
from sinks.runtime.executors import VitalThread

STOP_TIMEOUT_S = 2
"""Seconds that a shutdown waits for open requests."""
MAX_CONNECTIONS = 100


class Server:
    """The dashboard's HTTP server. It opens its port when created, and answers once `run` or `in_thread` is used. It
    needs no database to start.

    Raises:
        UsageError: `[dashboard]` is wrong or has no user, or the address is taken.
    """

    def __init__(self, settings: Settings) -> None:
        sources = settings.sources.copy()
        dashboard_settings = sources.checked(read_dashboard(sources))
        if not any(user.password or dashboard_settings.proxy_header for user in dashboard_settings.users.values()):
            raise UsageError(
                "expected a user who can sign in to the dashboard, got none: add [dashboard.users.NAME] with a password"
            )
        self._socket = _listen(dashboard_settings.address)
        self.port: int = self._socket.getsockname()[1]
        self.site = Site(settings, dashboard_settings)
        config = uvicorn.Config(
            application(self.site),
            http="h11",
            backlog=MAX_CONNECTIONS,  # This also limits how many connections are accepted at once.
            log_config=None,
            access_log=False,  # A URL may contain a message's key.
            proxy_headers=False,
            server_header=False,
            lifespan="off",
            ws="none",
            timeout_graceful_shutdown=STOP_TIMEOUT_S,
        )
        config.load()
        config.http_protocol_class = _bounded(config.http_protocol_class)
        self._server = uvicorn.Server(config)

    def run(self) -> None:
        """Serve until SIGTERM or Ctrl-C."""
        # uvicorn raises the signal again after it has stopped. These handlers keep that signal from ending the process
        # before the actions have stopped.
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._server.handle_exit)
        self._serve()

    @contextmanager
    def in_thread(self) -> Iterator[Self]:
        """Serve from a background thread for the length of a `with` block, then stop the server and its actions."""
        thread = VitalThread(self._serve, "dashboard")
        thread.start()
        try:
            yield self
        finally:
            self._server.should_exit = True
            thread.join(2 * STOP_TIMEOUT_S + 1)

    def _serve(self) -> None:
        host = self.site.config.address.rpartition(":")[0]
        log.info("dashboard is listening", code="dashboard_started", url=f"http://{host}:{self.port}/")
        with closing(self.site), self._socket:
            self._server.run([self._socket])


def _bounded(protocol: Any) -> type[asyncio.Protocol]:
    """Return an HTTP protocol that drops the oldest connection beyond `MAX_CONNECTIONS`. uvicorn keeps any number of
    idle ones, so a client could exhaust the relay's file descriptors."""
    oldest_first: list[asyncio.Transport] = []

    class BoundedProtocol(protocol):  # type: ignore[misc]
        def connection_made(self, transport: asyncio.Transport) -> None:
            super().connection_made(transport)
            oldest_first.append(transport)
            if len(oldest_first) > MAX_CONNECTIONS:
                oldest_first.pop(0).abort()

        def connection_lost(self, exc: Exception | None) -> None:
            with suppress(ValueError):
                oldest_first.remove(self.transport)
            super().connection_lost(exc)

    return BoundedProtocol


def _listen(address: str) -> socket.socket:
    host, port = split_address(address)
    try:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        listener = socket.create_server((host, port), family=family)
    except OSError as error:
        raise UsageError(f"dashboard.address: cannot listen on {address}: {error.strerror}") from error
    # Accepted connections inherit TCP_NODELAY. Without it, a page waits 40 ms for the acknowledgement of its headers.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener
