"""Classifies HTTP status codes and aiohttp's errors. This is the only place where either is read.

Sources: RFC 9110, sections 15 (status codes) and 10.2.3 (`Retry-After`); RFC 6585 (429); "Delivery success and failure"
in Standard Webhooks 1.0.0; `aiohttp/client_exceptions.py`. A reason never quotes a response or an exception: either may
hold the payload or the URL.
"""

import os
import socket
import ssl
from collections.abc import Collection
from datetime import UTC
from email.utils import parsedate_to_datetime
from enum import Enum, auto
from http import HTTPStatus
from typing import Final, NamedTuple

import aiohttp

from sinks.contract.outcomes import NO_CONNECTION
from sinks.shared.tls_hints import TlsHints

LONGEST_RETRY_AFTER_S: Final = 3600.0
_TLS_HINTS: Final = TlsHints("http", "https")


class Cause(Enum):
    """The class of a failed request."""

    DEAD = auto()
    """The message can never be delivered."""
    GONE = auto()
    """The endpoint wants no more requests."""
    ENDPOINT = auto()
    """The endpoint is unavailable for all messages."""
    SUSPECT = auto()
    """The endpoint is probably unavailable, but a single message can cause the same failure."""
    REFUSED = auto()
    """The receiver failed with this message. An outage of its database or a wrong signing secret looks the same."""
    LATER = auto()
    """Only this message must wait, and the failure is not its fault."""


class Failure(NamedTuple):
    """A request that was not answered with success."""

    cause: Cause
    reason: str
    after: float = 0.0
    """The seconds of `Retry-After`."""
    in_doubt: bool = False
    """True if the receiver may have processed the request."""


_ENDPOINT_STATUSES: Final = frozenset({401, 407, 421, 426, 429, 503, 505, 511})
_PATH_STATUSES: Final = frozenset({403, 404, 405, 410})
_SUSPECT_STATUSES: Final = frozenset({402, 408, 501, 502, 504})
_LATER_STATUSES: Final = frozenset({409, 423, 425})
_PHRASES: Final = {status.value: status.phrase for status in HTTPStatus}


def failure_of_status(
    status: int, after: float, dead: Collection[int], *, path_varies: bool, disables: bool = False
) -> Failure:
    """Classify a response other than 2xx. `dead` is the option `dead_statuses`, and `after` the `Retry-After`.
    `disables` is True if 410 disables the endpoint."""
    reason = f"HTTP {status} {_PHRASES.get(status, '')}".strip()
    is_redirect = 300 <= status < 400
    if status == HTTPStatus.GONE and disables:
        cause = Cause.DEAD if path_varies else Cause.GONE
    elif status in dead:
        cause = Cause.DEAD
    elif status in _ENDPOINT_STATUSES:
        cause = Cause.ENDPOINT
    elif status in _PATH_STATUSES or is_redirect:
        cause = Cause.LATER if path_varies else Cause.SUSPECT
    elif status in _LATER_STATUSES:
        cause = Cause.LATER
    elif status in _SUSPECT_STATUSES or not 400 <= status <= 500:
        cause = Cause.SUSPECT
    else:
        cause = Cause.REFUSED
    return Failure(cause, f"{reason}: redirects are not followed" if is_redirect else reason, after, status >= 500)


def failure_of_error(error: Exception, timeout: float) -> Failure:
    """Classify a request without a response. `timeout` is its time limit in seconds."""
    if isinstance(error, aiohttp.ClientConnectorError):
        target = " to the proxy" if isinstance(error, aiohttp.ClientProxyConnectionError) else ""
        return Failure(Cause.ENDPOINT, f"{NO_CONNECTION}{target}: {describe(error.__cause__ or error)}")
    if isinstance(error, aiohttp.ClientHttpProxyError):
        return Failure(Cause.ENDPOINT, f"the proxy answered HTTP {error.status}")
    if isinstance(error, TimeoutError):
        return Failure(Cause.SUSPECT, f"no response within {timeout:g} s", in_doubt=True)
    if isinstance(error, aiohttp.ClientResponseError | aiohttp.http.HttpProcessingError):
        return Failure(Cause.SUSPECT, "the response is not HTTP, or its headers are too large", in_doubt=True)
    # Prefer the SSL error, because its wrapper stores OpenSSL's code as if it were an `errno`.
    cause = error.__cause__ if isinstance(error.__cause__, ssl.SSLError) else error
    return Failure(Cause.SUSPECT, f"the connection broke: {describe(cause)}", in_doubt=True)


def describe(error: BaseException) -> str:
    """Return the operating system's or OpenSSL's words for an error, else the name of its class."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return _TLS_HINTS.explain(f"the certificate is not trusted ({getattr(error, 'verify_message', 'no reason')})")
    if isinstance(error, ssl.SSLError):
        return _TLS_HINTS.explain(f"TLS failed ({getattr(error, 'reason', 'no reason')})")
    if isinstance(error, socket.gaierror):
        return f"the host's name has no address ({error.strerror})"
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno)
    return type(error).__name__


def retry_after(text: str | None, now: float) -> float:
    """Return the seconds, up to an hour, that a `Retry-After` asks for at `now` (seconds since 1970); 0 if invalid."""
    text = (text or "").strip()
    if text.isascii() and text.isdigit():
        return min(float(text), LONGEST_RETRY_AFTER_S)
    try:
        date = parsedate_to_datetime(text)
        seconds = date.replace(tzinfo=date.tzinfo or UTC).timestamp() - now
    except ValueError, OverflowError:
        return 0.0
    return min(max(seconds, 0.0), LONGEST_RETRY_AFTER_S)
