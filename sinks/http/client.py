"""One worker's connections, and the event loop that runs their requests in a thread of its own.

The client uses aiohttp, because only cancellation can limit the duration of a whole request. A blocking client's
timeouts do not stop a server that sends its response slowly.
"""

import asyncio
import os
import ssl
import time
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, Final

import aiohttp
from aiohttp.http import HttpProcessingError

from sinks.base import BadOption, SinkConfig, SinkUnavailable
from sinks.basics.start_folder import START_FOLDER
from sinks.contract.concurrency import Call, Result, failed
from sinks.contract.options import tls_context
from sinks.http.errors import Failure, failure_of_error, failure_of_status, retry_after
from sinks.http.exchange import LARGEST_HEAD, Exchange, Pool
from sinks.http.options import HttpOptions
from sinks.http.request import Request
from sinks.runtime.executors import EventLoop

LARGEST_BODY: Final = 64 * 1024
BODY_WAIT_S: Final = 0.25
"""The time limit in seconds for reading a response's body, up to `LARGEST_BODY` bytes.

The body is read only so that the connection can be reused.
"""
IDLE_S: Final = 1.5
"""Seconds for which an idle connection may be reused.

Gunicorn closes idle connections after 2 seconds, and a request that races with the close has an unknown outcome.
"""
DNS_CACHE_S: Final = 10
"""Seconds for which new connections use the addresses of the last look-up."""


class HttpClient:
    """Sends requests without redirects, cookies, decompression or retries. Raises `SinkUnavailable` if the TLS files
    cannot be loaded. `tls` is False if no URL needs them, and `hosts` is the number of hosts that it may call."""

    def __init__(self, config: SinkConfig[HttpOptions], *, tls: bool, hosts: int = 1) -> None:
        self._options = options = config.options
        self._timeout = config.send_timeout
        self._loaded_file_times = self._file_times()
        try:
            context = tls_context(options.ca_file, options.cert_file, options.key_file) if tls else True
        except BadOption as error:
            raise SinkUnavailable(str(error), unknown=False) from None
        self._event_loop = EventLoop(f"http {config.name}")
        # Allow one thread per host, so that a slow DNS failure does not delay other hosts. Threads start on demand.
        self._event_loop.loop.set_default_executor(ThreadPoolExecutor(hosts + 1, f"dns {config.name}"))
        self._running: dict[Call, asyncio.Task[None]] = {}
        self._event_loop.call(partial(self._open_session, context))

    @property
    def is_outdated(self) -> bool:
        """True if a TLS file has changed since it was loaded."""
        return self._file_times() != self._loaded_file_times

    def start(self, call: Call, send: Callable[[Call, HttpClient], Coroutine[Any, Any, Result]]) -> None:
        """Run `send` as a task, and end the call with its result. Any thread may do this, but not after `close`."""
        self._event_loop.call(partial(self._begin, call, send))

    async def post(self, request: Request, *, path_varies: bool) -> Failure | None:
        """Send a request within `send_timeout`. Return None if the response is 2xx."""
        exchange = Exchange(request.body)
        try:
            status, retry_header = await self._response(request, exchange)
        except (HttpProcessingError, aiohttp.ClientError, OSError) as error:
            if isinstance(error, aiohttp.ClientResponseError) and exchange.tap is not None:
                self._pool.distrust()
            # After a timeout, a status that came early does not prove that the body has arrived.
            if exchange.status is None or isinstance(error, TimeoutError):
                return failure_of_error(error, self._timeout)
            status = exchange.status
            retry_header = None
        finally:
            exchange.end()
        if 200 <= status < 300:
            return None
        disables = self._options.gone == "disable"
        retry_after_s = retry_after(retry_header, time.time())
        return failure_of_status(
            status, retry_after_s, self._options.dead_statuses, path_varies=path_varies, disables=disables
        )

    def close(self) -> None:
        """Close the connections as soon as the running requests have ended, without waiting for them."""
        is_idle = not self._running
        self._event_loop.submit(self._close())
        if is_idle:
            self._event_loop.join(BODY_WAIT_S)

    async def _response(self, request: Request, body: Exchange) -> tuple[int, str | None]:
        """Return the status and the header `Retry-After`."""
        middlewares = [partial(_restore_trace_headers, request.headers)] if "traceparent" in request.headers else None
        async with asyncio.timeout(self._timeout):
            response = await self._session.post(
                request.url, data=body, headers=request.headers, allow_redirects=False, middlewares=middlewares
            )
        try:
            if not response.content.is_eof():
                await _discard(response.content)
        finally:
            response.release()
        return response.status, response.headers.get("Retry-After")

    def _begin(self, call: Call, send: Callable[[Call, HttpClient], Coroutine[Any, Any, Result]]) -> None:
        self._running[call] = self._event_loop.loop.create_task(
            self._run(call, send), context=call.origin.context.copy()
        )

    async def _run(self, call: Call, send: Callable[[Call, HttpClient], Coroutine[Any, Any, Result]]) -> None:
        try:
            result = await send(call, self)
        except BaseException as error:  # noqa: BLE001 - no message may stop the relay
            result = failed(error)
        del self._running[call]
        call.end([result])

    async def _close(self) -> None:
        if self._running:
            await asyncio.wait(self._running.values())
        await self._session.close()
        self._event_loop.close()

    def _open_session(self, context: ssl.SSLContext | bool) -> None:
        self._pool = Pool(limit=0, ssl=context, keepalive_timeout=IDLE_S, ttl_dns_cache=DNS_CACHE_S)
        self._session = aiohttp.ClientSession(
            connector=self._pool,
            headers={"User-Agent": "outbox-relay", "Accept-Encoding": "identity"},
            proxy=self._options.proxy.strip() if self._options.proxy else None,
            cookie_jar=aiohttp.DummyCookieJar(),
            auto_decompress=False,
            max_field_size=LARGEST_HEAD,
            timeout=aiohttp.ClientTimeout(),
        )

    def _file_times(self) -> list[int]:
        paths = self._options.ca_file, self._options.cert_file, self._options.key_file
        try:
            return [os.stat(START_FOLDER.locate(path)).st_mtime_ns for path in paths if path]
        except OSError:
            return []


async def _restore_trace_headers(
    message_headers: Mapping[str, str], request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Put a message's trace headers back. A tracer that instruments aiohttp has replaced them with its own."""
    request.headers.popall("tracestate", None)
    request.headers.update(message_headers)
    return await send(request)


async def _discard(body: aiohttp.StreamReader) -> None:
    """Read a short body to its end. The status has decided the outcome, so a failure costs only the connection."""
    size = 0
    with suppress(aiohttp.ClientError, HttpProcessingError, OSError):
        async with asyncio.timeout(BODY_WAIT_S):
            while size <= LARGEST_BODY:
                chunk = await body.readany()
                if not chunk:
                    break
                size += len(chunk)
