"""A message's body and headers, raw or as a CloudEvent, before the rules of one broker are applied.

Sources: `bindings/nats-protocol-binding.md` of cloudevents/spec (1.0.3-wip), and the RabbitMQ binding of the
CloudEvents SDK for Python, `cloudevents/core/bindings/rabbitmq.py`. Both name an attribute's header `ce-NAME`.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from sinks.base import Message
from sinks.shared.envelopes.cloudevents import CONTENT_TYPE, CloudEvents, content_type_of
from sinks.wire import digits_kept, header_text, rfc3339

PACKED: Final = "headers"
"""The header with a JSON object of the message's headers that cannot be sent under their own names."""

_RESERVED_NAMES: Final = frozenset({"message_id", "kind", "key", "created_at", CONTENT_TYPE, PACKED})


class Content(NamedTuple):
    body: bytes
    content_type: str
    attributes: dict[str, str]
    """The relay's own headers: `key` and `created_at`, or those of a CloudEvent."""
    headers: dict[str, str]
    """The writer's headers, including `PACKED`."""


class ContentMaker:
    """Makes the `Content` of messages by a sink's options `envelope` and `source`.

    Args:
        fits: says whether the broker carries a writer's header of this name and text unchanged, and does not act on it.
    """

    def __init__(self, sink: str, envelope: str, source: str | None, fits: Callable[[str, str], bool]) -> None:
        structured = envelope == "cloudevents-structured"
        self._events = CloudEvents(sink, source, structured=structured) if envelope.startswith("cloudevents") else None
        self._fits = fits

    def make(self, message: Message) -> Content:
        """Return the content. Raises `Unsendable` if the message cannot be a CloudEvent."""
        if self._events is None:
            content_type = content_type_of(message)
            attributes = {"created_at": rfc3339(message.created_us)}
            if message.key is not None:
                attributes["key"] = message.key
            headers = self._headers(message.headers, content_type) if message.headers else {}
            return Content(message.data, content_type, attributes, headers)
        _, body, pairs = self._events.wrap(message)
        texts = {name: text or "" for name, text in pairs}
        content_type = texts.pop(CONTENT_TYPE)
        attributes = {f"ce-{name[3:]}": texts.pop(name) for name in list(texts) if name.startswith("ce_")}
        return Content(body or b"", content_type, attributes, self._headers(texts, content_type))

    def _headers(self, message_headers: Mapping[str, Any], content_type: str) -> dict[str, str]:
        headers: dict[str, str] = {}
        packed_headers: dict[str, Any] = {}
        for name, value in message_headers.items():
            text = header_text(value)
            lower_name = name.lower()
            if lower_name == CONTENT_TYPE and text == content_type:
                continue
            if (
                lower_name in _RESERVED_NAMES
                or (self._events and lower_name.startswith("ce-"))
                or not self._fits(name, text)
            ):
                packed_headers[name] = value
            else:
                headers[name] = text
        if packed_headers:
            headers[PACKED] = digits_kept(packed_headers, ascii_only=True)
        return headers
