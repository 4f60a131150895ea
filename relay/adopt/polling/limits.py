"""Checks a job against its sink's limits. A job that the sink would refuse stays where native workers can run it."""

import re
from collections.abc import Mapping
from typing import Any, Final
from uuid import uuid4

from relay.adopt.jobs import Content
from relay.adopt.polling.header_numbers import exact_json
from relay.config.settings import SinkSettings
from sinks.base import Message, Unsendable, read_headers

DEFAULT_MAX_BYTES: Final = {
    "sqs": 2**20,
    "sns": 2**20,
    "kafka": 1_040_000,  # A topic's default is 1,048,588, which includes the key and the headers.
    "rabbitmq": 2**24,
    "nats": 2**20,
    **dict.fromkeys(("redis-stream", "sidekiq", "celery", "bullmq"), 2**29),
}
"""The broker's size limit for a message in bytes, by sink type. It applies if the sink's `largest` is not set."""
DESTINATION_PATTERNS: Final = {"kafka": re.compile(r"[a-zA-Z0-9._-]{1,249}")}
_PLACEHOLDER_ID: Final = uuid4()
_UNCHANGED_BY_JSON: Final = frozenset({str, int})


class SinkLimits:
    """Checks a message's size and destination name without contacting the broker. Without a `sink`, all pass.

    With `is_bridge`, no default limit is assumed: a bridge sends each row, and the broker may allow more.
    """

    def __init__(self, sink: SinkSettings | None, *, is_bridge: bool = False) -> None:
        self._sink = sink
        self._instance = None if sink is None else sink.sink_class(sink.config)
        self._max_bytes = 0
        if sink is not None and self._instance is not None:
            assumed_bytes = None if is_bridge else DEFAULT_MAX_BYTES.get(sink.type)
            largest = None if sink.large_payloads else self._instance.largest or assumed_bytes
            self._max_bytes = min(largest or sink.message_bytes, sink.message_bytes)

    def refusal(self, content: Content, headers: Mapping[str, Any]) -> str | None:
        """Return why the sink would refuse this message, or None if no reason is known."""
        if self._sink is None or self._instance is None:
            return None
        try:
            message = message_of(content, headers)
            if len(message.payload or message.body or b"") > self._max_bytes:
                return f"sink {self._sink.name} takes at most {self._max_bytes:,} bytes"
            name = self._instance.destination(message)
        except Unsendable as error:
            return str(error)
        except Exception:  # noqa: BLE001 - a plug-in may raise anything; the send will report it
            return None
        pattern = DESTINATION_PATTERNS.get(self._sink.type)
        if name is not None and pattern is not None and not pattern.fullmatch(name):
            return f"the name of its destination is not valid in {self._sink.type}"
        return None


def message_of(content: Content, headers: Mapping[str, Any]) -> Message:
    """Return the message that a sink would get for a job, with a made-up id and time."""
    payload = None if content.payload is None else content.payload.encode("utf-8", "replace")
    if not _UNCHANGED_BY_JSON.issuperset(map(type, headers.values())):
        headers = read_headers(exact_json(headers))
    return Message(0, content.kind, content.key, payload, content.body, headers, _PLACEHOLDER_ID, 1, 0)
