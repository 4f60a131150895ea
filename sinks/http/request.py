"""Encodes a message as an HTTP request. docs/sinks/http.md lists its parts.

A writer never chooses the name of a header that HTTP, a proxy or a login gives a meaning to: the message's own headers
get a prefix. Sources: `spec/standard-webhooks.md` of Standard Webhooks 1.0.0, and `bindings/http-protocol-binding.md`
of CloudEvents.
"""

import base64
import hmac
import re
from collections.abc import Iterable
from typing import Final, NamedTuple
from urllib.parse import quote

from yarl import URL

from sinks.base import SHADOW, Message, SinkConfig, Unsendable
from sinks.http.options import Endpoint, HttpOptions, signing_key
from sinks.http.url import UrlTemplate
from sinks.shared.envelopes.cloudevents import CONTENT_TYPE, TRACE, CloudEvents, content_type_of
from sinks.wire import check_not_apart, header_text, idempotency_key, rfc3339

LARGEST_HEADERS: Final = 32 * 1024
"""The maximum bytes of a request's headers. A server may disconnect if it gets more, which looks like an outage."""

_PLAIN: Final = "".join(chr(code) for code in range(0x21, 0x7F) if chr(code) not in '"%')
_IS_PLAIN: Final = re.compile(f"[{re.escape(_PLAIN)}]*").fullmatch
_NOT_FOR_PROXIES: Final = re.compile(r"[^a-z0-9-]")
_IS_PRINTABLE: Final = re.compile(r"[ -~]*").fullmatch


class Request(NamedTuple):
    """A message encoded for one endpoint, not yet signed."""

    id: str
    """The `Idempotency-Key` and `webhook-id`."""
    url: URL
    headers: dict[str, str]
    """The header values, by lower-case name."""
    body: bytes


def escaped(text: str) -> str:
    """Percent-encode a header's value as CloudEvents does: spaces, `"`, `%`, and all but printable ASCII."""
    return text if _IS_PLAIN(text) else quote(text, _PLAIN, errors="surrogatepass")


class RequestMaker:
    """Encodes and signs the requests to one endpoint."""

    def __init__(self, config: SinkConfig[HttpOptions], endpoint: Endpoint) -> None:
        options = config.options
        self.url = UrlTemplate(endpoint.url)
        self._sink = config.name
        self._signing_keys = [signing_key(secret) for text in endpoint.signing_secrets for secret in text.split()]
        self._templates = {name.lower(): template for name, template in endpoint.headers.items()}
        self._secret_headers = {name.lower(): value for name, value in endpoint.secret_headers.items()}
        if self.url.login:
            login = base64.b64encode(":".join(self.url.login).encode()).decode()
            self._secret_headers.setdefault("authorization", f"Basic {login}")
        self._quote = '"' if options.idempotency_key == "quoted" else ""
        self._hyphens = options.header_names == "hyphens"
        structured = options.envelope == "cloudevents-structured"
        self._envelope = (
            None if options.envelope == "raw" else CloudEvents(config.name, options.source, structured=structured)
        )

    def make(self, message: Message) -> Request:
        """Return a message's request. Raises `Unsendable` if it can never be sent."""
        check_not_apart(message)
        request_id = idempotency_key(message)
        body, headers = self._content(message)
        headers["idempotency-key"] = f"{self._quote}{request_id}{self._quote}"
        headers["webhook-id"] = request_id
        if SHADOW in message.headers:
            # This header name has no dot. nginx drops headers with dots, and the receiver would then run the shadow
            # copy as a real job.
            headers["outbox-shadow"] = escaped(header_text(message.headers[SHADOW]))
        for name, template in self._templates.items():
            pieces = template.pieces(message, self._sink)
            headers[name] = "".join([escaped(text) if is_placeholder else text for text, is_placeholder in pieces])
        size = sum(map(len, headers)) + sum(map(len, headers.values())) + 4 * len(headers)
        if size > LARGEST_HEADERS:
            raise Unsendable(f"headers: {size} bytes, limit {LARGEST_HEADERS}")
        return Request(request_id, self.url.render(message, self._sink), headers | self._secret_headers, body)

    def sign(self, request: Request, now: float) -> None:
        """Add the headers `webhook-timestamp`, from `now` in seconds since 1970, and `webhook-signature`."""
        request.headers["webhook-timestamp"] = timestamp = str(int(now))
        if self._signing_keys:
            signed_content = f"{request.id}.{timestamp}.".encode() + request.body
            signatures = [
                base64.b64encode(hmac.digest(key, signed_content, "sha256")).decode() for key in self._signing_keys
            ]
            request.headers["webhook-signature"] = " ".join([f"v1,{signature}" for signature in signatures])

    def _content(self, message: Message) -> tuple[bytes, dict[str, str]]:
        """Return the body, and the headers that describe the message."""
        if self._envelope is not None:
            event = self._envelope.wrap(message)
            return event.value or b"", _headers(((name, text or "") for name, text in event.headers), self._hyphens)
        headers = {
            CONTENT_TYPE: _media_type(content_type_of(message)),
            "outbox-kind": escaped(message.kind),
            "outbox-created-at": rfc3339(message.created_us),
        }
        if message.key is not None:
            headers["outbox-key"] = escaped(message.key)
        for name, value in message.headers.items():
            if name.lower() != CONTENT_TYPE:
                _add_message_header(headers, name, header_text(value), self._hyphens)
        return message.data, headers


def _headers(event_headers: Iterable[tuple[str, str]], hyphens: bool) -> dict[str, str]:
    """Translate the headers of a CloudEvent. Its envelope has removed the writer's `content-type` and `ce_…`."""
    headers: dict[str, str] = {}
    for name, text in event_headers:
        if name == CONTENT_TYPE:
            headers[name] = _media_type(text)
        elif name.startswith("ce_"):
            headers[f"ce-{name[3:]}"] = escaped(text)
        else:
            _add_message_header(headers, name, text, hyphens)
    return headers


def _media_type(text: str) -> str:
    """Return a media type on one line: its white space may be line breaks."""
    return " ".join(text.split())


def _add_message_header(headers: dict[str, str], name: str, text: str, hyphens: bool) -> None:
    """Add one of the message's own headers. Different values that end up with one name are joined by a comma."""
    if name in TRACE and _IS_PRINTABLE(text):
        headers[name] = text
        return
    name = "outbox-header-" + quote(name, "", errors="surrogatepass").lower()
    if hyphens:
        name = _NOT_FOR_PROXIES.sub("-", name)
    value = escaped(text)
    if name not in headers:
        headers[name] = value
    elif value not in headers[name].split(", "):  # An escaped value has no space.
        headers[name] += f", {value}"
