"""Encodes a message as an entry of `SendMessageBatch` or `PublishBatch`, within SQS's limits. These limits apply to SNS
too, because SNS drops a message that a subscribed queue refuses. docs/sinks/sqs.md lists an entry's parts.

Emulators accept much that AWS refuses, so this module enforces the limits. AWS has documented both refusing an
illegal character and silently replacing it, so none is sent.
"""

import base64
import hashlib
import re
from abc import ABC, abstractmethod
from contextlib import suppress
from functools import cache, lru_cache
from typing import Any, ClassVar, Final, NamedTuple

from sinks.base import Message, Retry, SinkConfig, Unsendable
from sinks.basics.events import Events
from sinks.references import REFERENCE, reference_of
from sinks.shared.aws.attributes import ENCODING, ILLEGAL, PACKED, STORED_SIZE, add_headers, data_type
from sinks.shared.aws.options import AwsOptions
from sinks.shared.envelopes.cloudevents import CONTENT_TYPE, TRACE, structured
from sinks.template import Template, TemplateError
from sinks.wire import json_text, replay_of, rfc3339, uuid_bytes

log = Events("sinks.aws")

_GROUP_ID = re.compile(r"[!-~]{1,128}")
_LEGAL_ASCII: Final = bytes(code for code in range(128) if not ILLEGAL.match(chr(code)))
"""The ASCII bytes that SQS allows. Most payloads contain only these bytes, and testing for that is much faster than
searching with the pattern `ILLEGAL`.
"""

POINTER: Final = "software.amazon.payloadoffloading.PayloadS3Pointer"
"""The first element of the body with which Amazon's extended clients refer to an object."""

OWN_GROUP = Template("{key}")
"""The default message group for a FIFO destination: each key has its own group."""


class NotYet(Exception):
    """Raised for a scheduled message that needs a longer delay than SQS offers.

    A standard queue can delay a message by 15 minutes at most, and a FIFO queue cannot delay single messages. `outcome`
    is a `Retry` that keeps the message in the outbox for `seconds`, until SQS can take it.
    """

    def __init__(self, seconds: float) -> None:
        reason = "scheduled: SQS holds back for 15 minutes at most, on standard queues only"
        self.outcome = Retry(reason, seconds, counted=False)
        super().__init__(self.outcome.reason)


class Entry(NamedTuple):
    """A message encoded for a call."""

    position: int
    """The message's position in its call."""
    destination: str
    """The name, URL or ARN of the queue or topic, from the sink's template."""
    size: int
    """Bytes, as SQS counts them: body, and names, types and values of the attributes."""
    fields: dict[str, Any]
    """The entry's fields as the API names them, without `Id`."""


class EntryMaker(ABC):
    """Encodes messages as entries, by one sink's options."""

    body_field: ClassVar[str]
    """The API's name of an entry's body."""
    has_arrays: ClassVar[bool] = False
    """True if the service has the attribute type `String.Array`."""

    def __init__(self, config: SinkConfig[AwsOptions]) -> None:
        self._config = config
        self._skipped_header: str | None = None
        """The name of a header that is not sent."""
        self._envelope = structured(config)

    @abstractmethod
    def destination_of(self, message: Message) -> str:
        """Return a message's queue or topic. Raises `Unsendable` if the template gives no valid one."""

    def make(self, message: Message, position: int, claimed_us: int) -> Entry:
        """Return the entry of the message at index `position` of its call. `claimed_us` is the time of the claim in
        microseconds since 1970, from which a delay is counted.

        Raises `Unsendable` if the message can never be sent, and `NotYet` if it is too early to send it.
        """
        destination = self.destination_of(message)
        fifo = destination.endswith(".fifo")
        content = message if self._envelope is None else self._as_event(message)
        body, is_base64 = _body(content)
        stored_size = None
        reference = reference_of(message) if message.headers else None
        if reference:
            stored_size = _utf8_length(body)
            body = json_text([POINTER, {"s3BucketName": reference.bucket, "s3Key": reference.key}])
        attributes, size = self._attributes(content, is_base64, stored_size)
        fields: dict[str, Any] = {self.body_field: body, "MessageAttributes": attributes}
        if fifo:
            # A replay needs a new id. Otherwise AWS would drop it as a duplicate within five minutes of the original.
            replay = replay_of(message)
            fields["MessageDeduplicationId"] = f"{message.message_id}.{replay}" if replay else str(message.message_id)
        group = self._group_of(message, fifo)
        if group is not None:
            fields["MessageGroupId"] = group
        return Entry(position, destination, _utf8_length(body) + size, fields)

    def body_of(self, message: Message) -> bytes:
        """Return the body of a message's entry. It is always UTF-8, as the extended clients need it."""
        return _body(self._as_event(message))[0].encode()

    def _as_event(self, message: Message) -> Message:
        """Return the message in its envelope, if there is one."""
        if self._envelope is None:
            return message
        event = self._envelope.wrap(message).as_message(message)
        options = self._config.options
        # Restore the headers that must be attributes or keep their types. The envelope has moved some headers into the
        # body, and turned the others into text.
        names = [*options.attributes]
        if options.attribute_types == "typed":
            names += event.headers
        originals = {name: message.headers[name] for name in names if name in message.headers and name != CONTENT_TYPE}
        return event._replace(headers={**event.headers, **originals})

    def fifo_group(self, message: Message) -> str | None:
        """Return the `MessageGroupId` of a message for a FIFO destination; None if it will not be sent."""
        return self._group_of(message, True)

    def _group_of(self, message: Message, fifo: bool) -> str | None:
        template = self._config.options.group or (OWN_GROUP if fifo else None)
        if template is None:
            return None
        try:
            return legal_group(template.render(message, self._config.name))
        except TemplateError:
            # The message lacks a value for the template, such as its key, so it needs no order. In a group of its own,
            # it cannot block other messages.
            return str(message.message_id) if fifo else None

    def _attributes(self, message: Message, is_base64: bool, stored_size: int | None) -> tuple[dict[str, Any], int]:
        """Return the message's `MessageAttributes`, and their size in bytes. With `is_base64`, they say that the body
        is in base64. `stored_size` is the size of a body that is sent by reference.

        Raises `Unsendable` if the kind or a header cannot be sent.
        """
        if match := ILLEGAL.search(message.kind):
            raise Unsendable(f"kind: SQS takes no U+{ord(match[0]):04X}")
        attribute_values = {
            "message_id": uuid_bytes(message.message_id).decode(),
            "kind": message.kind,
            "created_at": rfc3339(message.created_us),
        }
        if is_base64:
            attribute_values[ENCODING] = "base64"
        headers = message.headers
        options = self._config.options
        if stored_size is not None:
            attribute_values[STORED_SIZE] = str(stored_size)
            headers = {name: value for name, value in headers.items() if name != REFERENCE}
        reserved_count = len(attribute_values)
        if headers:
            try:
                add_headers(attribute_values, headers, skip=self._skipped_header, named=options.attributes)
            except ValueError:
                raise Unsendable("headers: one holds NaN or Infinity, which no JSON reader has to take") from None
            if PACKED in attribute_values:
                for name in TRACE.difference(attribute_values, options.attributes):
                    if headers.get(name):
                        _warn_of_packed_trace(self._config.name, name)
        size = _utf8_length("".join([*attribute_values, *attribute_values.values()]))
        size += len("String") * len(attribute_values)
        attributes = {name: {"DataType": "String", "StringValue": text} for name, text in attribute_values.items()}
        if stored_size is not None:
            attributes[STORED_SIZE]["DataType"] = "Number"
        if options.attribute_types == "typed":
            for name in {*list(attribute_values)[reserved_count:]} - {PACKED}:
                attributes[name]["DataType"] = type_name = data_type(headers[name], arrays=self.has_arrays)
                size += len(type_name) - 6
        return attributes, size


@lru_cache(maxsize=4096)
def legal_group(group: str) -> str:
    """Return the message group id for this text: the text itself if AWS allows it, else `sha256-` and its SHA-256 in
    hex."""
    if _GROUP_ID.fullmatch(group):
        return group
    return "sha256-" + hashlib.sha256(group.encode("utf-8", "surrogatepass")).hexdigest()


def _body(message: Message) -> tuple[str, bool]:
    """Return the SQS body, and whether it is in base64: that is so unless the data is UTF-8 text that SQS accepts.
    Raises `Unsendable` if the message is empty.
    """
    data = message.data
    if not data:
        raise Unsendable("empty: SQS takes no message without a body")
    with suppress(UnicodeDecodeError):
        text = data.decode()
        if not (data.translate(None, _LEGAL_ASCII) and ILLEGAL.search(text)):
            return text, False
    return base64.b64encode(data).decode("ascii"), True


def _utf8_length(text: str) -> int:
    """Return the length of `text` in UTF-8 bytes."""
    return len(text) if text.isascii() else len(text.encode())


@cache
def _warn_of_packed_trace(sink: str, header: str) -> None:
    """Warn once. Making room for the header instead would displace an attribute that consumers may be reading."""
    text = 'sink %s packed %s into the attribute "headers", where tracers do not find it: add it to "attributes"'
    log.warning(text, sink, header, code="trace_header_packed")
