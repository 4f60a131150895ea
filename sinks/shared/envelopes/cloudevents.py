"""Messages as CloudEvents 1.0; docs/sinks/envelopes.md lists the attributes.

Message headers that cannot be CloudEvents attributes are sent as ordinary broker headers. `traceparent` and
`tracestate` are sent both ways, because tracing libraries look for them among the broker's headers.

Sources: cloudevents/spec v1.0.2, `spec.md`, `formats/json-format.md`, `bindings/kafka-protocol-binding.md`,
`extensions/partitioning.md`, `extensions/distributed-tracing.md`.
"""

import base64
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Annotated, Any, Final, Literal

from pydantic import AfterValidator, BeforeValidator, ValidationInfo

from sinks.base import Message, SinkConfig, SinkOptions, Unsendable
from sinks.shared.envelopes import Enveloped
from sinks.wire import header_text, json_text, rfc3339

JSON_EVENT: Final = "application/cloudevents+json; charset=UTF-8"
CONTENT_TYPE: Final = "content-type"
TRACE: Final = frozenset({"traceparent", "tracestate"})
_STRING_ATTRIBUTES: Final = TRACE | {"subject", "dataschema"}

_RESERVED_NAMES = frozenset({"specversion", "id", "source", "type", "time", "datacontenttype", "data", "partitionkey"})
# The specification asks for at most 20 characters, and some readers insist.
_NAME = re.compile(r"[a-z0-9]{1,20}")
# CloudEvents forbids control characters and Unicode noncharacters in strings.
_NONCHARACTERS = "".join(chr(plane + last) for plane in range(0, 0x110000, 0x10000) for last in (0xFFFE, 0xFFFF))
_ILLEGAL = re.compile(f"[\x00-\x1f\x7f-\x9f\ufdd0-\ufdef{_NONCHARACTERS}]")
_URI_REFERENCE = re.compile(r"(?:[A-Za-z0-9._~:/?#\[\]@!$&'()*+,;=-]|%[0-9A-Fa-f]{2})+")
_ABSOLUTE_URI = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:.*")
# Exclude application/cloudevents, because a reader would mistake such a payload for a structured event.
_MEDIA_TYPE = re.compile(r"(?!(?i:application/cloudevents))[\w!#$&^.+-]+/[\w!#$&^.+-]+(?:\s*;[ -~]*)?", re.ASCII)
JSON_TYPE: Final = re.compile(r"[^;]*[/+](?i:json)\s*(?:;.*)?")


def _check_source(source: str | None, info: ValidationInfo) -> str | None:
    if source is None:
        return None
    if not _URI_REFERENCE.fullmatch(source):
        raise ValueError('a URI reference that is not empty, such as "https://example.com/shop" or "/shop"')
    if not info.data.get("envelope", "cloudevents").startswith("cloudevents"):
        raise ValueError("no source without an envelope of CloudEvents")
    return source


Source = Annotated[str | None, AfterValidator(_check_source)]
"""The type of the option `source`. Declare it after the option `envelope`, which its validator reads."""


def check_structured(envelope: object) -> object:
    """Refuse the envelopes that need a binding to the broker's headers."""
    if envelope in ("cloudevents", "debezium"):  # A set would fail on an unhashable value, such as a list.
        raise ValueError('"raw" or "cloudevents-structured", as this broker has no binding for the others')
    return envelope


class StructuredOptions(SinkOptions):
    """The options `envelope` and `source`, for a sink whose broker has no CloudEvents protocol binding.

    Such a sink can send a CloudEvent only in structured mode: as one JSON document in place of the payload.
    """

    envelope: Annotated[Literal["raw", "cloudevents-structured"], BeforeValidator(check_structured)] = "raw"
    """The format in which a message is sent. See docs/sinks/envelopes.md."""
    source: Source = None
    """With a CloudEvents envelope, the events' attribute `source`."""


def structured(config: SinkConfig[StructuredOptions]) -> CloudEvents | None:
    """Return the envelope that a sink's `StructuredOptions` ask for; None if they ask for no CloudEvents."""
    options = config.options
    is_event = options.envelope == "cloudevents-structured"
    return CloudEvents(config.name, options.source, structured=True) if is_event else None


class CloudEvents:
    """Wraps messages as CloudEvents: as one JSON document if `structured`, else as the bare payload with `ce_…`
    headers. `source` defaults to `urn:outbox-relay:SINK`."""

    def __init__(self, sink: str, source: str | None, *, structured: bool) -> None:
        self._source = source or f"urn:outbox-relay:{sink}"
        self._structured = structured

    def wrap(self, message: Message, *, tombstone: bool = False) -> Enveloped:
        """Return the message as a CloudEvent. A `tombstone` has no value, which makes a compacted topic drop its key.
        Raises `Unsendable` if the message's kind is no legal event type."""
        attributes, broker_headers = self._attributes(message)
        key = None if message.key is None else message.key.encode()
        if self._structured and not tombstone:
            return Enveloped(key, _json_event(attributes, message), [(CONTENT_TYPE, JSON_EVENT), *broker_headers])
        content_type = attributes.pop("datacontenttype")
        headers = [(f"ce_{name}", header_text(content)) for name, content in attributes.items()] + broker_headers
        if tombstone:
            # A tombstone always uses binary mode, because it has no value that could hold the JSON document.
            return Enveloped(key, None, headers)
        return Enveloped(key, message.data, [(CONTENT_TYPE, content_type), *headers])

    def _attributes(self, message: Message) -> tuple[dict[str, Any], list[tuple[str, str | None]]]:
        """Return the message's CloudEvents attributes, and the headers to send as ordinary broker headers.

        Raises `Unsendable` if the kind has a character that CloudEvents forbids.
        """
        kind = message.kind
        key = message.key
        if match := _ILLEGAL.search(kind):
            raise Unsendable(f"kind: the type of a CloudEvent takes no U+{ord(match[0]):04X}")
        attributes = {
            "specversion": "1.0",
            "id": str(message.message_id),
            "source": self._source,
            "type": kind,
            "time": rfc3339(message.created_us),
            "datacontenttype": content_type_of(message),
        }
        if key and not _ILLEGAL.search(key):
            attributes["partitionkey"] = key
        extensions, broker_headers = _split_headers(message.headers) if message.headers else ({}, [])
        return attributes | extensions, broker_headers


def _json_event(attributes: Mapping[str, Any], message: Message) -> bytes:
    prefix = json_text(attributes)[:-1].encode()
    if message.payload is not None:
        return b'%b,"data":%b}' % (prefix, message.payload)
    return b'%b,"data_base64":"%b"}' % (prefix, base64.b64encode(message.data))


def content_type_of(message: Message) -> str:
    """Return the message's header `content-type` if it suits the data; else the default for JSON or binary data."""
    content_type = next((content for name, content in message.headers.items() if name.lower() == CONTENT_TYPE), None)
    default = "application/json" if message.body is None else "application/octet-stream"
    if not isinstance(content_type, str) or not _MEDIA_TYPE.fullmatch(content_type):
        return default
    return content_type if message.body is not None or JSON_TYPE.fullmatch(content_type) else default


def _split_headers(headers: Mapping[str, Any]) -> tuple[dict[str, Any], list[tuple[str, str | None]]]:
    """Split a message's headers into CloudEvents attributes and ordinary broker headers.

    Trace headers can be in both; `content-type` and `ce_…` are in neither.
    """
    attributes: dict[str, Any] = {}
    broker_headers: list[tuple[str, str | None]] = []
    for name, content in headers.items():
        text = header_text(content)
        is_attribute = _is_name(name) and content is not None and _is_legal(name, text)
        if is_attribute:
            attributes[name] = text if name in _STRING_ATTRIBUTES else _attribute_value(content, text)
        if name in TRACE or not (is_attribute or _would_be_misread(name)):
            broker_headers.append((name, text))
    return attributes, broker_headers


@lru_cache(maxsize=1024)
def _is_name(name: str) -> bool:
    return _NAME.fullmatch(name) is not None and name not in _RESERVED_NAMES


def _is_legal(name: str, text: str) -> bool:
    if name == "dataschema":
        return _ABSOLUTE_URI.fullmatch(text) is not None and _URI_REFERENCE.fullmatch(text) is not None
    return text != "" and not _ILLEGAL.search(text)


def _attribute_value(content: Any, text: str) -> str | int | bool:
    """Return a header's value as a CloudEvents attribute: `content` if it is a boolean or a 32-bit integer, else its
    `text`."""
    return content if isinstance(content, int) and -(2**31) <= content < 2**31 else text


def _would_be_misread(name: str) -> bool:
    """Return whether a reader would mistake a header of this name for a part of the event."""
    lower_name = name.lower()
    return lower_name == CONTENT_TYPE or lower_name.startswith("ce_")
