"""One worker's aiohttp session, and the event loop that runs it in a thread of its own.

aiohttp and not a blocking client: only cancellation limits a whole request, however slowly a server sends its bytes.
"""

from __future__ import annotations

import asyncio
import os
import ssl
import threading
import time
from collections.abc import Coroutine
from concurrent.futures import Future
from contextlib import suppress
from io import BytesIO
from typing import Any, Final

import aiohttp

from sinks.base import BadOption, SinkConfig, SinkUnavailable
from sinks.http.connector import LARGEST_HEAD, Connector, MalformedResponse
from sinks.http.errors import Failure, failure_of_error, failure_of_status, retry_after
from sinks.http.options import HttpOptions
from sinks.http.request import Request
from sinks.options import tls_context

LARGEST_WRITE: Final = 2**20
"""Bytes. A larger body is written in pieces. Otherwise it would block the other requests, and aiohttp would warn."""
LARGEST_BODY: Final = 64 * 1024
BODY_WAIT_S: Final = 0.25
"""A response's body is read only to use its connection again: up to `LARGEST_BODY` bytes, for so many seconds."""
IDLE_S: Final = 1.5
"""Seconds for which an idle connection is used again. Gunicorn closes one after 2, and a request that crosses the
closing has an unknown outcome."""


class HttpClient:
    """Sends requests without redirects, cookies, decompression or retries. Raises `SinkUnavailable` if the TLS files
    cannot be loaded. `tls` is False if no URL needs them."""

    def __init__(self, config: SinkConfig[HttpOptions], *, tls: bool) -> None:
        self._options = options = config.options
        self._timeout = config.send_timeout
        self._loaded = self._file_times()
        try:
            context = tls_context(options.ca_file, options.cert_file, options.key_file) if tls else True
        except BadOption as error:
            raise SinkUnavailable(str(error), unknown=False) from None
        self._loop = asyncio.new_event_loop()
        self._session = self._loop.run_until_complete(self._new_session(context))
        self._running: set[Future[None]] = set()
        self._thread = threading.Thread(target=self._serve, name=f"http {config.name}", daemon=True)
        self._thread.start()

    @property
    def is_outdated(self) -> bool:
        """True if a TLS file has changed since it was loaded."""
        return self._file_times() != self._loaded

    def start(self, work: Coroutine[Any, Any, None]) -> Future[None]:
        """Run `work` on the loop. Any thread may call this, but not after `close`."""
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        self._running.add(future)
        future.add_done_callback(self._running.discard)
        return future

    async def post(self, request: Request, *, path_varies: bool) -> Failure | None:
        """Send a request within `send_timeout`. Return None if the response is 2xx."""
        body = BytesIO(request.body) if len(request.body) > LARGEST_WRITE else request.body
        try:
            async with asyncio.timeout(self._timeout):
                response = await self._session.post(
                    request.url, data=body, headers=request.headers, allow_redirects=False
                )
        except (aiohttp.ClientError, OSError) as error:
            if not isinstance(error.__cause__, MalformedResponse):
                return failure_of_error(error, self._timeout)
            status, after = error.__cause__.code, 0.0
        else:
            async with response:
                if not response.content.is_eof():
                    await _discard(response.content)
            status, after = response.status, retry_after(response.headers.get("Retry-After"), time.time())
        if 200 <= status < 300:
            return None
        dead, disables = self._options.dead_statuses, self._options.gone == "disable"
        return failure_of_status(status, after, dead, path_varies=path_varies, disables=disables)

    def close(self) -> None:
        """Close the session as soon as the running work has ended, without waiting for that work."""
        is_idle = all(future.done() for future in list(self._running))
        self._loop.call_soon_threadsafe(self._loop.stop)
        if is_idle:
            self._thread.join(self._timeout)

    def _serve(self) -> None:
        try:
            self._loop.run_forever()
            if running := [asyncio.wrap_future(future, loop=self._loop) for future in list(self._running)]:
                self._loop.run_until_complete(asyncio.gather(*running, return_exceptions=True))
            self._loop.run_until_complete(self._session.close())
        finally:
            # Unlike `asyncio.run`, this does not wait for a DNS look-up that hangs.
            self._loop.close()

    async def _new_session(self, context: ssl.SSLContext | bool) -> aiohttp.ClientSession:
        return aiohttp.ClientSession(
            connector=Connector(limit=0, ssl=context, keepalive_timeout=IDLE_S),
            headers={"User-Agent": "outbox-relay", "Accept-Encoding": "identity"},
            proxy=self._options.proxy and self._options.proxy.strip(),
            cookie_jar=aiohttp.DummyCookieJar(),
            auto_decompress=False,
            max_field_size=LARGEST_HEAD,
            timeout=aiohttp.ClientTimeout(),
        )

    def _file_times(self) -> list[int]:
        paths = self._options.ca_file, self._options.cert_file, self._options.key_file
        try:
            return [os.stat(path).st_mtime_ns for path in paths if path]
        except OSError:
            return []


async def _discard(body: aiohttp.StreamReader) -> None:
    """Read a short body to its end. The status has decided the outcome, so a failure costs only the connection."""
    size = 0
    with suppress(aiohttp.ClientError, aiohttp.http.HttpProcessingError, OSError):
        async with asyncio.timeout(BODY_WAIT_S):
            while size <= LARGEST_BODY and (chunk := await body.readany()):
                size += len(chunk)
