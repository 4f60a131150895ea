"""A POST over aiohttp's pool of connections. The tests in tests/integration/http check that its private parts fit.

aiohttp does the look-ups, proxies, TLS and pooling, and writes and parses HTTP. Its session is left out: that adds
redirects, cookies and retries, which a webhook must not have, and triples the CPU time of a request.

The status decides, also where a server sends more than its response declares. aiohttp's parser takes such bytes for the
next response, fails, and drops the response that it had read with them. It has no option for that, so this module
extends its protocol class.
"""

from __future__ import annotations

import asyncio
import re
import ssl
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, cast

import aiohttp
from multidict import CIMultiDict
from yarl import URL

from relay.private_parts import private_parts
from sinks.http.time_limits import TimeLimits

with private_parts("aiohttp"):
    from aiohttp.client_proto import ResponseHandler
    from aiohttp.http import HttpProcessingError, RawResponseMessage, StreamWriter

    _ = ResponseHandler.set_response_params, ResponseHandler.set_exception, ResponseHandler.force_close
    __ = ResponseHandler.read, ResponseHandler.abort, ResponseHandler.writing_paused, StreamWriter.write_headers
    # There is no connector to look at before an event loop runs.
    if "_factory" not in aiohttp.BaseConnector.__init__.__code__.co_names:
        raise AttributeError("BaseConnector._factory")

LARGEST_WRITE: Final = 2**20
"""Bytes. A larger body is written in pieces. Otherwise it would be copied whole, and block the other requests."""
LARGEST_BODY: Final = 64 * 1024
BODY_WAIT_S: Final = 0.25
"""A response's body is read only to use its connection again: up to `LARGEST_BODY` bytes, for so many seconds. A
connection is not used again either if a larger request was refused, because the server may not have read it."""
IDLE_S: Final = 1.5
"""Seconds for which an idle connection is used again. Gunicorn closes one after 2, and a request that crosses the
closing has an unknown outcome."""
LARGEST_HEAD: Final = 64 * 1024
"""The most bytes of a response's status line and headers."""
NO_REUSE_S: Final = 60.0
"""Seconds after a malformed response in which each request gets a new connection. Stray bytes that come late would
spoil the response to the next request."""

_OUR_HEADERS: Final = {"User-Agent": "outbox-relay", "Accept-Encoding": "identity"}
_NO_TIMEOUT: Final = aiohttp.ClientTimeout()
_HEAD: Final = re.compile(rb"HTTP/1\.[01] (\d{3})\b.*?\n\r?\n", re.DOTALL)
_DECLARES_BODY: Final = re.compile(rb"(?i)\n(?:content-length:[ \t0]*[1-9]|transfer-encoding:)")


class MalformedResponse(HttpProcessingError):
    """A response that aiohttp refused although its headers had ended. `code` is its status."""


class Connector(aiohttp.TCPConnector):
    """The connections of one event loop.

    Args:
        timeout: the seconds from the start of a request until the end of its response's headers.
    """

    def __init__(self, proxy: str | None, tls: ssl.SSLContext | bool, timeout: float) -> None:
        super().__init__(limit=0, ssl=tls, keepalive_timeout=IDLE_S)
        self._proxy = URL(proxy.strip()) if proxy else None
        self._time_limit = TimeLimits(self._loop, timeout)
        self._routes: dict[tuple[str, str], aiohttp.ClientRequest] = {}
        self.reuse_from = 0.0
        """The `time.monotonic()` from which connections are used again."""
        self._factory = lambda: _Handler(self)  # type: ignore[assignment]

    async def post(self, url: URL, headers: Mapping[str, str], body: bytes) -> RawResponseMessage:
        """Send one request, and return the status and the headers of its response.

        Raises:
            MalformedResponse: only the status is known.
            HttpProcessingError, aiohttp.ClientError, OSError: there is no response.
        """
        route, connection, writing = self._route(url), None, None
        target = url if self._proxy and url.scheme == "http" else url.raw_path_qs
        try:
            with self._time_limit:
                connection = await self.connect(route, [], _NO_TIMEOUT)
                handler = cast(_Handler, connection.protocol)
                handler.expect_response()
                writer = StreamWriter(handler, self._loop)
                await writer.write_headers(f"POST {target} HTTP/1.1", _all_headers(route, headers, len(body)))
                # The response is read meanwhile, because a server may refuse a body without reading it.
                await writer.write(body[:LARGEST_WRITE], drain=False)
                if len(body) > LARGEST_WRITE or handler.writing_paused:
                    writing = self._loop.create_task(_write_rest(writer, body))
                head, content = await handler.read()
                while 100 <= head.code < 200 and head.code != 101:
                    head, content = await handler.read()
                if (is_accepted := 200 <= head.code < 300) and writing is not None:
                    await writing  # A server may also answer first, and read afterwards.
            if not content.is_eof():
                await _discard(content)
            if is_accepted or (head.code >= 300 and len(body) <= LARGEST_BODY):
                connection.release()
            return head
        finally:
            if writing is not None:
                writing.cancel()
            if connection is not None and connection.protocol is not None:
                connection.protocol.abort()  # Unsent bytes would keep it open for as long as the server reads nothing.
                connection.close()

    def _route(self, url: URL) -> aiohttp.ClientRequest:
        """Return the request for which aiohttp connects to a URL's server. It has the headers that all requests to that
        server share, and aiohttp adds a proxy's login to them.
        """
        if (key := (url.scheme, url.raw_authority)) not in self._routes:
            ours = {"Host": url.host_port_subcomponent or "", **_OUR_HEADERS}
            self._routes[key] = aiohttp.ClientRequest(
                "POST", url.origin(), headers=ours, proxy=self._proxy, proxy_headers=ours
            )
        return self._routes[key]


def _all_headers(route: aiohttp.ClientRequest, own: Mapping[str, str], body_bytes: int) -> CIMultiDict[str]:
    headers = route.headers.copy()
    headers.update(own)
    headers["Content-Length"] = str(body_bytes)
    if route.proxy is not None and (login := route.headers.get("Proxy-Authorization")):
        headers["Proxy-Authorization"] = login
    return headers


async def _write_rest(writer: StreamWriter, body: bytes) -> None:
    with suppress(aiohttp.ClientError, OSError):  # The reader learns of a broken connection too.
        await writer.drain()
        for start in range(LARGEST_WRITE, len(body), LARGEST_WRITE):
            # The loop reads before it fires a timer. A write to a server that has closed would lose its response.
            await asyncio.sleep(0.001)
            await writer.write(body[start : start + LARGEST_WRITE])


async def _discard(body: aiohttp.StreamReader) -> None:
    """Read a short body to its end. The status has decided the outcome, so a failure costs only the connection."""
    size = 0
    with suppress(aiohttp.ClientError, HttpProcessingError, OSError):
        async with asyncio.timeout(BODY_WAIT_S):
            while size <= LARGEST_BODY and (chunk := await body.readany()):
                size += len(chunk)


class _Handler(ResponseHandler):
    """One connection. It keeps the start of each response."""

    def __init__(self, connector: Connector) -> None:
        super().__init__(asyncio.get_running_loop())
        self._connector = connector
        self._start = b""

    def expect_response(self) -> None:
        self._start = b""
        if time.monotonic() < self._connector.reuse_from:
            self.force_close()
        self.set_response_params(read_until_eof=True, auto_decompress=False, max_field_size=LARGEST_HEAD)

    def data_received(self, data: bytes) -> None:
        self._start += data[: LARGEST_HEAD - len(self._start)]
        if self._start.startswith(b"204", 9) and _DECLARES_BODY.search(self._start):
            self.force_close()
        super().data_received(data)

    def set_exception(self, exc: Any, *cause: Any) -> None:
        if isinstance(exc, HttpProcessingError):
            self._connector.reuse_from = time.monotonic() + NO_REUSE_S
            if status := _final_status(self._start):
                exc = MalformedResponse(code=status)
        super().set_exception(exc, *cause)


def _final_status(start: bytes) -> int | None:
    """Return the status of a response that begins with these bytes, skipping 1xx. None unless its headers end there."""
    at = 0
    while head := _HEAD.match(start, at):
        if (status := int(head[1])) >= 200:
            return status
        at = head.end()
    return None
