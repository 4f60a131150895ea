"""Connections that let the status decide, also where a server sends more than its response declares.

aiohttp's parser takes such bytes for the next response, fails, and drops the response that it had read with them. It
has no option for that, so this extends its protocol class. tests/integration/http/test_responses.py checks the fit.
"""

from __future__ import annotations

import asyncio
import re
import time
from typing import Any, Final

import aiohttp

from relay.private_parts import private_parts

with private_parts("aiohttp"):
    from aiohttp.client_proto import ResponseHandler
    from aiohttp.http import HttpProcessingError

    _ = ResponseHandler.set_response_params, ResponseHandler.set_exception, ResponseHandler.force_close
    # There is no connector to look at before an event loop runs.
    if "_factory" not in aiohttp.BaseConnector.__init__.__code__.co_names:
        raise AttributeError("BaseConnector._factory")

LARGEST_HEAD: Final = 64 * 1024
"""The most bytes of a response's status line and headers."""
NO_REUSE_S: Final = 60.0
"""Seconds after a malformed response in which each request gets a new connection. Stray bytes that come late would
spoil the response to the next request."""

_HEAD: Final = re.compile(rb"HTTP/1\.[01] (\d{3})\b.*?\n\r?\n", re.DOTALL)
_DECLARES_BODY: Final = re.compile(rb"(?i)\n(?:content-length:[ \t0]*[1-9]|transfer-encoding:)")


class MalformedResponse(HttpProcessingError):
    """A response that aiohttp refused although its headers had ended. `code` is its status."""


class Connector(aiohttp.TCPConnector):
    """A connector whose requests fail with the cause `MalformedResponse` where the status is known."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.reuse_from = 0.0
        """The `time.monotonic()` from which connections are used again."""
        self._factory = lambda: _Handler(self)  # type: ignore[assignment]


class _Handler(ResponseHandler):
    """One connection. It keeps the start of each response."""

    def __init__(self, connector: Connector) -> None:
        super().__init__(asyncio.get_running_loop())
        self._connector = connector
        self._start = b""

    def set_response_params(self, **params: Any) -> None:
        self._start = b""
        if time.monotonic() < self._connector.reuse_from:
            self.force_close()
        super().set_response_params(**params)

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
