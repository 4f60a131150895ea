"""Envelopes: formats that wrap a payload, in `cloudevents.py`, `debezium.py` and `celery.py`. A payload is spliced in
as text, so its bytes stay unchanged.
"""

from typing import NamedTuple

from sinks.base import Message


class Enveloped(NamedTuple):
    """A message in an envelope format such as CloudEvents: the key, value and headers to send to the broker."""

    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, str | None]]
    """Header names and values, including those of the message's own headers that the envelope keeps."""

    def as_message(self, message: Message) -> Message:
        """Return a copy of `message` with the envelope's value as its payload, and the envelope's headers."""
        return message._replace(payload=self.value, body=None, headers=dict(self.headers))
