"""Encodes a message for NATS. docs/sinks/nats.md lists its parts."""

import re
from typing import Final, NamedTuple
from urllib.parse import quote

from sinks.base import Message, SinkConfig
from sinks.nats.options import NatsOptions
from sinks.nats.subjects import Subjects
from sinks.shared.pipelined.content import PACKED, ContentMaker
from sinks.wire import replay_of

_HEADER_NAME: Final = re.compile(r"(?!(?i:nats-.*|kv-operation|status|description)\Z)[!#$%&'*+.^_`|~0-9A-Za-z-]+")
"""Matches the header names that a writer may use. The server acts on `Nats-…` and `KV-Operation`, and client libraries
assume that `Status` and `Description` come from the server.
"""
_HEADER_VALUE: Final = re.compile(r"[!-~](?:[ -~]*[!-~])?")
"""Matches the values that every client library reads back unchanged."""
_RESERVED_PREFIX: Final = "Nats-"
"""This text must be escaped everywhere, because NATS 2.9 finds its own headers by a text search that also matches
inside other headers' names and values.
"""
_ID_HEADER: Final = "Nats-Msg-Id"
_TO_ENCODE: Final = re.compile(r"[^!#$&-~]")


class Publication(NamedTuple):
    """A message encoded for NATS."""

    position: int
    destination: str
    """The subject."""
    body: bytes
    headers: dict[str, str]
    size: int
    """The bytes of the body and the headers, as the server counts them for `max_payload`."""
    spare: int = 0
    """The number of the spare id in `Nats-Msg-Id`, or 0 for the original id."""

    def with_next_id(self) -> Publication:
        """Return a copy with the next spare id, which is the original id followed by `#1`, then `#2`, and so on."""
        current_id = self.headers[_ID_HEADER]
        next_id = f"{current_id.removesuffix(f'#{self.spare}') if self.spare else current_id}#{self.spare + 1}"
        size = self.size + len(next_id) - len(current_id)
        return self._replace(headers=self.headers | {_ID_HEADER: next_id}, size=size, spare=self.spare + 1)

    def barrier_headers(self) -> dict[str, str]:
        """Return headers with which a stream refuses this message, but only after finishing all earlier writes."""
        other_headers = {name: text for name, text in self.headers.items() if name != _ID_HEADER}
        return other_headers | {"Nats-Expected-Last-Msg-Id": "outbox-relay-barrier"}


class PublicationMaker:
    """Encodes messages for one sink. Raises `BadOption` if the option `subject` cannot produce a valid subject."""

    def __init__(self, config: SinkConfig[NatsOptions]) -> None:
        options = config.options
        self.subjects = Subjects(options.subject, config.name)
        self._sink = _percent_encode(config.name)
        self._envelope = options.envelope
        self._content = ContentMaker(config.name, options.envelope, options.source, _is_valid_header)

    def make(self, message: Message, position: int) -> Publication:
        """Return the publication of the message at `position` of its batch, or raise `Unsendable`."""
        subject = self.subjects.of(message)
        body, content_type, attributes, user_headers = self._content.make(message)
        message_id = str(message.message_id)
        # A stream deduplicates by this id regardless of the subject. So the id includes the sink and the replay number,
        # to keep another sink's copy or a replay from being dropped.
        replay = replay_of(message)
        headers = {_ID_HEADER: f"{message_id}:{self._sink}:{replay}" if replay else f"{message_id}:{self._sink}"}
        if self._envelope == "raw":
            headers["message_id"] = message_id
            attributes["kind"] = message.kind
        if self._envelope == "cloudevents":
            attributes["ce-datacontenttype"] = content_type
        else:
            headers["Content-Type"] = " ".join(content_type.split()).replace(_RESERVED_PREFIX, "nats-")
        for name, text in attributes.items():
            headers[name] = _percent_encode(text)
        if PACKED in user_headers:
            user_headers[PACKED] = (
                user_headers[PACKED].replace(_RESERVED_PREFIX, "Nats\\u002d").replace("\x7f", "\\u007f")
            )
        headers |= user_headers
        size = len("NATS/1.0\r\n\r\n") + len("".join([*headers, *headers.values()])) + len(": \r\n") * len(headers)
        return Publication(position, subject, body, headers, size + len(body))


def _is_valid_header(name: str, text: str) -> bool:
    return (
        bool(_HEADER_NAME.fullmatch(name) and _HEADER_VALUE.fullmatch(text))
        and _RESERVED_PREFIX not in name
        and _RESERVED_PREFIX not in text
    )


def _percent_encode(text: str) -> str:
    """Percent-encode a value as the CloudEvents binding for NATS does."""
    if _TO_ENCODE.search(text):
        text = _TO_ENCODE.sub(lambda match: quote(match[0], safe=""), text)
    return text.replace(_RESERVED_PREFIX, "Nats%2D")
