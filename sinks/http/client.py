"""One worker's connections, and the event loop that runs their requests in a thread of its own.

aiohttp and not a blocking client: only cancellation limits a whole request, however slowly a server sends its bytes.
"""

from __future__ import annotations

import asyncio
import os
import ssl
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import aiohttp
from aiohttp.http import HttpProcessingError

from sinks.base import BadOption, SinkConfig, SinkUnavailable
from sinks.concurrency import Call, Result, failed
from sinks.executors import EventLoop
from sinks.http.connector import BODY_WAIT_S, Connector, MalformedResponse
from sinks.http.errors import Failure, failure_of_error, failure_of_status, retry_after
from sinks.http.options import HttpOptions
from sinks.http.request import Request
from sinks.options import tls_context


class HttpClient:
    """Sends requests without redirects, cookies, decompression or retries. Raises `SinkUnavailable` if the TLS files
    cannot be loaded. `tls` is False if no URL needs them, and `hosts` is the most hosts that it may call."""

    def __init__(self, config: SinkConfig[HttpOptions], *, tls: bool, hosts: int = 1) -> None:
        self._options = options = config.options
        self._timeout = config.send_timeout
        self._loaded = self._file_times()
        try:
            context = tls_context(options.ca_file, options.cert_file, options.key_file) if tls else True
        except BadOption as error:
            raise SinkUnavailable(str(error), unknown=False) from None
        self._events = EventLoop(f"http {config.name}")
        # A thread for each host, so that names that take long to fail delay no other. Threads start only when needed.
        self._events.loop.set_default_executor(ThreadPoolExecutor(hosts + 1, f"dns {config.name}"))
        self._running: dict[Call, asyncio.Task[None]] = {}
        self._events.call(partial(self._open_pool, context))

    @property
    def is_outdated(self) -> bool:
        """True if a TLS file has changed since it was loaded."""
        return self._file_times() != self._loaded

    def start(self, call: Call, send: Callable[[Call, HttpClient], Coroutine[Any, Any, Result]]) -> None:
        """Run `send` as a task, and end the call with its result. Any thread may do this, but not after `close`."""
        self._events.call(partial(self._begin, call, send))

    async def post(self, request: Request, *, path_varies: bool) -> Failure | None:
        """Send a request within `send_timeout`. Return None if the response is 2xx."""
        try:
            head = await self._connector.post(request.url, request.headers, request.body)
            status, wait = head.code, head.headers.get("Retry-After")
        except MalformedResponse as error:
            status, wait = error.code, None
        except (HttpProcessingError, aiohttp.ClientError, OSError) as error:
            return failure_of_error(error, self._timeout)
        if 200 <= status < 300:
            return None
        dead, disables = self._options.dead_statuses, self._options.gone == "disable"
        after = retry_after(wait, time.time())
        return failure_of_status(status, after, dead, path_varies=path_varies, disables=disables)

    def close(self) -> None:
        """Close the connections as soon as the running requests have ended, without waiting for them."""
        is_idle = not self._running
        asyncio.run_coroutine_threadsafe(self._close(), self._events.loop)
        if is_idle:
            self._events.join(BODY_WAIT_S)

    def _begin(self, call: Call, send: Callable[[Call, HttpClient], Coroutine[Any, Any, Result]]) -> None:
        self._running[call] = self._events.loop.create_task(self._run(call, send), context=call.origin.context.copy())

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
        await self._connector.close()
        self._events.close()

    def _open_pool(self, context: ssl.SSLContext | bool) -> None:
        self._connector = Connector(self._options.proxy, context, self._timeout)

    def _file_times(self) -> list[int]:
        paths = self._options.ca_file, self._options.cert_file, self._options.key_file
        try:
            return [os.stat(path).st_mtime_ns for path in paths if path]
        except OSError:
            return []
