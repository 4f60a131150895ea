"""Turns a received SQS message into a record, even if SNS has wrapped it in a notification."""

import base64
import json
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final, NamedTuple

from sinks.base import read_headers
from sinks.contract.sources import BrokerLease, Record
from sinks.references import REFERENCE
from sinks.shared.aws.attributes import ENCODING, PACKED, STORED_SIZE
from sinks.shared.envelopes.reading import RawRecord, Unreadable, claims_our_format, plain_record, record_of, text_of
from sinks.sqs.lag import SENT_AT
from sinks.wire import header_text

GROUP: Final = "MessageGroupId"
"""The attribute with a message's FIFO group. SQS returns it only if a receive asks for it."""

_FIELDS: Final = ("message_id", "kind", "created_at")


class _RawMessage(NamedTuple):
    """A message as its producer sent it to SQS or SNS, with the id and the timestamp that the service assigned."""

    id: str
    time_ms: int
    body: bytes
    attributes: dict[str, Any]


class Reader(NamedTuple):
    """Reads the messages of one queue."""

    queue: str
    groups_are_keys: bool
    """True if the FIFO group of a relay's message is its key. Otherwise the key is only in the header that
    `for_handlers` adds.
    """
    foreign_kind: str | None

    def record_of(self, message: Mapping[str, Any], lease: BrokerLease) -> Record:
        original = _raw_message_of(message)
        handle = message["ReceiptHandle"]
        group = message.get("Attributes", {}).get(GROUP)
        headers = dict(original.attributes)
        fields: dict[str, Any] = {name: headers.pop(name) for name in _FIELDS if name in headers}
        is_ours = claims_our_format(fields)
        is_group_the_key = not is_ours or (self.groups_are_keys and group != fields["message_id"])
        key = group if is_group_the_key else None
        try:
            data = _unpack(original.body, headers) if is_ours else original.body
            return record_of(fields, key, data, headers, lease, handle)
        except Unreadable as error:
            location = f"queue {self.queue}, message {message['MessageId']}"
            # `identity` must be the same at each delivery. So it leaves out the queue, which a configuration may
            # specify by name, URL or ARN.
            identity = f"aws:{original.id}"
            raw_record = RawRecord(location, identity, key, original.body, original.attributes, original.time_ms)
            return plain_record(error, raw_record, self.foreign_kind, lease, handle)


def _raw_message_of(message: Mapping[str, Any]) -> _RawMessage:
    body = message["Body"]
    raw_attributes = message.get("MessageAttributes", {})
    attributes = {
        name: attribute.get("StringValue") or text_of(attribute.get("BinaryValue"))
        for name, attribute in raw_attributes.items()
    }
    # Never unwrap a relay's own message, because its payload may itself be an SNS notification.
    if not claims_our_format(attributes) and '"TopicArn"' in body:
        sns_message = _unwrap_notification(body)
        if sns_message:
            return sns_message
    return _RawMessage(
        message["MessageId"], int(message.get("Attributes", {}).get(SENT_AT, 0)), body.encode(), attributes
    )


def _unwrap_notification(body: str) -> _RawMessage | None:
    """Return the message in a notification of SNS, as raw delivery would have brought it; None for any other body."""
    try:
        notification = json.loads(body)
        if notification["Type"] != "Notification" or ":sns:" not in notification["TopicArn"]:
            return None
        raw_attributes = notification.get("MessageAttributes") or {}
        attributes = {
            text_of(name.encode()): text_of(_bytes_of(attribute)) for name, attribute in raw_attributes.items()
        }
        time_ms = round(1000 * datetime.fromisoformat(notification["Timestamp"]).timestamp())
        return _RawMessage(
            text_of(notification["MessageId"].encode()), time_ms, notification["Message"].encode(), attributes
        )
    except ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError:
        return None


def _bytes_of(attribute: Mapping[str, Any]) -> bytes:
    text = header_text(attribute["Value"])
    return base64.b64decode(text) if attribute["Type"].startswith("Binary") else text.encode()


def _unpack(body: bytes, headers: dict[str, Any]) -> bytes:
    """Return a message's data, and turn its attributes into its headers. Raises `Unreadable`."""
    try:
        is_encoded = headers.pop(ENCODING, None) == "base64"
        if STORED_SIZE in headers:
            headers[REFERENCE] = headers.pop(STORED_SIZE)
        headers |= read_headers(headers.pop(PACKED, "{}"))
        return base64.b64decode(body, validate=True) if is_encoded else body
    except ValueError, TypeError, RecursionError:
        raise Unreadable(f'its attribute "{PACKED}" is no JSON object, or its body is not in base64') from None
