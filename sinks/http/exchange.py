"""Sends a request's body, and inspects the bytes of the response before aiohttp parses them.

Receivers do two things for which aiohttp's session has no option. Some send more than their response declares, such as
a 204 with a body. aiohttp takes those bytes for the next response, fails, and drops the status that it had read. Others
accept a request before they read it, and aiohttp then stops sending the body. In the first case a delivered message
would be repeated for ever, and in the second it would be lost.
"""

import asyncio
import re
import time
from contextlib import suppress
from typing import Any, Final, cast

import aiohttp
from aiohttp.abc import AbstractStreamWriter
from aiohttp.connector import Connection

from sinks.contract.options import MAX_AGE_S

NO_REUSE_S: Final = 60.0
"""Seconds after a malformed response in which each request gets a new connection. Stray bytes that come late would
spoil the response to the next request."""
LARGEST_WRITE: Final = 2**20
"""The maximum bytes of one write. Writing a larger body at once would copy all of it, and block other requests."""
LARGEST_UNREAD: Final = 64 * 1024
"""If a refused request has more bytes, its connection is not reused, because the server may not have read them."""
LARGEST_HEAD: Final = 64 * 1024
"""The maximum number of bytes in a response's status line and headers."""

_HEAD: Final = re.compile(rb"HTTP/1\.[01] (\d{3})\b.*?\n\r?\n", re.DOTALL)
_DECLARES_BODY: Final = re.compile(rb"(?i)\n(?:content-length:[ \t0]*[1-9]|transfer-encoding:)")


class Exchange(aiohttp.Payload):
    """One request's body, and what is known of its response."""

    def __init__(self, body: bytes) -> None:
        super().__init__(body)
        self._body = body
        self._is_sent = False
        self._response_head = b""
        self._passed_bytes = 0
        self._is_early = False
        self.status: int | None = None
        """The final status, once the response's headers have ended."""
        self.tap: Tap | None = None

    @property
    def size(self) -> int:
        return len(self._body)

    @property
    def is_clean(self) -> bool:
        """True if the connection is left with no unread or stray bytes, as far as is known."""
        if self.status is None or self._is_early or not self._is_sent:
            return False
        if self.status == 204:
            return not _DECLARES_BODY.search(self._response_head)
        return self.status < 300 or self.size <= LARGEST_UNREAD

    def decode(self, encoding: str = "utf-8", errors: str = "strict") -> str:
        return self._body.decode(encoding, errors)

    async def write(self, writer: AbstractStreamWriter) -> None:
        await writer.write(self._body[:LARGEST_WRITE])
        for start in range(LARGEST_WRITE, self.size, LARGEST_WRITE):
            # Sleep so that the loop reads an early response first. If the server has closed the connection, another
            # write would lose that response.
            await asyncio.sleep(0.001)
            await writer.write(self._body[start : start + LARGEST_WRITE])
        self._is_sent = True
        if self._is_early and self.tap is not None:
            self.tap.inner.data_received(self._response_head[self._passed_bytes :])

    def may_pass(self, data: bytes) -> bool:
        """Note bytes of the response. Return False for an acceptance that comes before the whole body is sent."""
        if self.status is None:
            self._passed_bytes = len(self._response_head)
            self._response_head += data[: LARGEST_HEAD - len(self._response_head)]
            self.status = _final_status(self._response_head)
            self._is_early = not self._is_sent and self.status is not None and self.status < 300
        return not self._is_early

    def end(self) -> None:
        """Drop the connection unless it is clean. Unsent bytes would keep it open while the server reads nothing."""
        # The end of an accepted body may still be in a buffer. The pool closes that connection, after sending it.
        is_accepted = self._is_sent and self.status is not None and self.status < 300
        if self.tap is not None and not (is_accepted or self.is_clean):
            with suppress(AttributeError):  # asyncio raises it for a TLS transport that was closed twice.
                self.tap.transport.abort()
        self._body = self._body[: LARGEST_UNREAD + 1]  # An idle connection must not keep a large body.
        self.tap = None


class Tap(asyncio.Protocol):
    """An asyncio protocol between a connection's transport and aiohttp's own protocol, `inner`."""

    def __init__(self, transport: asyncio.Transport, exchange: Exchange) -> None:
        self.transport = transport
        self.exchange = exchange
        self.inner = cast(asyncio.Protocol, transport.get_protocol())
        self.opened_at = time.monotonic()
        transport.set_protocol(self)

    def data_received(self, data: bytes) -> None:
        if self.exchange.may_pass(data):
            self.inner.data_received(data)

    def eof_received(self) -> bool | None:
        return self.inner.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self.inner.connection_lost(exc)

    def pause_writing(self) -> None:
        self.inner.pause_writing()

    def resume_writing(self) -> None:
        self.inner.resume_writing()


class Pool(aiohttp.TCPConnector):
    """A connection pool for requests whose body is an `Exchange`. Old or unclean connections are not reused."""

    _no_reuse_until = 0.0

    def distrust(self) -> None:
        """Stop reusing connections for `NO_REUSE_S` seconds."""
        self._no_reuse_until = time.monotonic() + NO_REUSE_S

    async def connect(self, req: aiohttp.ClientRequest, *args: Any, **kwargs: Any) -> Connection:
        exchange = cast(Exchange, req.body)
        while True:
            connection = await super().connect(req, *args, **kwargs)
            if (transport := connection.transport) is None:
                return connection
            tap = transport.get_protocol()
            now = time.monotonic()
            if not isinstance(tap, Tap):
                tap = Tap(transport, exchange)
            elif not tap.exchange.is_clean or now - tap.opened_at >= MAX_AGE_S or now < self._no_reuse_until:
                connection.close()
                continue
            tap.exchange = exchange
            exchange.tap = tap
            return connection


def _final_status(data: bytes) -> int | None:
    """Return the status of a response that begins with these bytes, skipping 1xx. None unless its headers end there."""
    offset = 0
    while head := _HEAD.match(data, offset):
        if (status := int(head[1])) >= 200:
            return status
        offset = head.end()
    return None
