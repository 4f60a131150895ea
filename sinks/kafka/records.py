"""Builds the Kafka record of a message.

A *tombstone* deletes a key from a compacted topic. It is a message with an empty body and the header `kafka.tombstone`
= true.
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from sinks.base import Message, Unsendable
from sinks.kafka.client import KafkaRecord
from sinks.shared.envelopes.cloudevents import CONTENT_TYPE, CloudEvents
from sinks.shared.envelopes.debezium import Debezium
from sinks.template import Template
from sinks.wire import destination_of, header_text, rfc3339_bytes, uuid_bytes

MESSAGE_ID: Final = "message_id"
KIND: Final = "kind"
CREATED_AT: Final = "created_at"
TOMBSTONE: Final = "kafka.tombstone"
RENAMED: Final = {name: f"header.{name}" for name in (MESSAGE_ID, KIND, CREATED_AT)}
"""The names in the record for those headers of a message that have the name of one of the sink's own."""
RESERVED: Final = frozenset({*RENAMED, *RENAMED.values(), TOMBSTONE})

_LEGAL_TOPIC = re.compile(r"[a-zA-Z0-9._-]+")
_LONGEST_TOPIC = 249
_BINARY = b"application/octet-stream"

# Bytes added to a record's size: at most 43 for Kafka's framing, and the rest for the relay's own three headers.
_OVERHEAD = 192
_HEADER_OVERHEAD = 10


def to_record(
    message: Message, template: Template, sink: str, time_ms: int | None, envelope: CloudEvents | Debezium | None
) -> KafkaRecord:
    """Build the Kafka record of a message. `template` gives the topic, and `sink` is the sink's name for its `{sink}`.

    `time_ms` is the record's timestamp in milliseconds since 1970; None means the time of the insert. Without an
    `envelope`, the payload or body is the value. Raises `Unsendable` if the topic name is illegal or cannot be
    rendered, the envelope cannot hold the message, or the message is an invalid tombstone.
    """
    _, kind, key_text, payload, body, message_headers, message_id, _, created_us, _ = message
    topic = template.constant or template.render(message, sink)
    if message_headers:
        topic = destination_of(message, topic)
    if problem := topic_problem(topic):
        raise template.refusal(topic, f"a legal topic: {problem}")
    tombstone = TOMBSTONE in message_headers and _is_tombstone(message)
    headers: list[tuple[str, str | bytes | None]]
    texts: Sequence[tuple[str, str | None]] = ()
    size = _OVERHEAD
    if envelope is None:
        if tombstone:
            value = None
        elif payload is not None:
            value = payload
        else:
            value = body or b""
        key = None if key_text is None else key_text.encode()
        headers = [(MESSAGE_ID, uuid_bytes(message_id)), (KIND, kind.encode()), (CREATED_AT, rfc3339_bytes(created_us))]
        size += 4 * len(kind)
        if message_headers:
            texts = [
                (RENAMED.get(name, name), header_text(content))
                for name, content in message_headers.items()
                if name != TOMBSTONE
            ]
    else:
        if TOMBSTONE in message_headers:
            message = message._replace(
                headers={name: content for name, content in message_headers.items() if name != TOMBSTONE}
            )
        headers = []
        key, value, texts = envelope.wrap(message, tombstone=tombstone)
    size += len(value or b"") + len(key or b"")
    for name, text in texts:
        encoded = None if text is None else text.encode()
        headers.append((name, encoded))
        size += _HEADER_OVERHEAD + 4 * len(name) + len(encoded or b"")
    time_ms = created_us // 1000 if time_ms is None else time_ms
    # `tuple.__new__` is twice as fast as the constructor of `KafkaRecord`.
    return tuple.__new__(KafkaRecord, (topic, value, key, time_ms, headers, size, -1, None))


def as_binary_event(record: KafkaRecord) -> KafkaRecord:
    """Return a copy of a CloudEvent's record whose content type header is `application/octet-stream`. It is for a value
    that was encoded with a registry's schema, and so is no longer plain JSON.
    """
    headers = [(name, _BINARY if name == CONTENT_TYPE else content) for name, content in record.headers]
    return record._replace(headers=headers, size=record.size + len(_BINARY))


def _is_tombstone(message: Message) -> bool:
    """Return the value of the header `kafka.tombstone`. Raises `Unsendable` if the message is an invalid tombstone."""
    is_tombstone = message.headers[TOMBSTONE]
    if not isinstance(is_tombstone, bool):
        raise Unsendable(f'header "{TOMBSTONE}" must be true or false')
    if is_tombstone and (message.payload is not None or message.body):
        raise Unsendable(f'a message with header "{TOMBSTONE}" = true must have an empty body and no payload')
    if is_tombstone and message.key is None:
        raise Unsendable(f'a message with header "{TOMBSTONE}" = true must have the key to delete')
    return is_tombstone


@lru_cache(maxsize=4096)
def topic_problem(topic: str) -> str | None:
    """Return the reason why Kafka would refuse this topic name, or None (`Topic.validate` of kafka-clients 4.1)."""
    if topic in {".", ".."}:
        return f'"{topic}" cannot be the name of a topic'
    if len(topic) > _LONGEST_TOPIC:
        return f"a topic's name has at most {_LONGEST_TOPIC} characters, not {len(topic)}"
    if not _LEGAL_TOPIC.fullmatch(topic):
        illegal_char = next((character for character in topic if not _LEGAL_TOPIC.fullmatch(character)), "")
        return f"a topic's name is made of a-z, A-Z, 0-9, '.', '_' and '-', and not of U+{ord(illegal_char):04X}"
    return None
