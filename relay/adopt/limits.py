"""A job that its sink would refuse stays in its table, where native workers can run it."""

from __future__ import annotations

import json
import re
from typing import Final
from uuid import uuid4

from relay.adopt.jobs import Content, Job
from relay.adopt.writing import message_headers
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from sinks.base import Message, Unsendable, read_headers

LARGEST: Final = {"sqs": 2**20, "kafka": 1_000_000, **dict.fromkeys(("redis-stream", "sidekiq", "celery"), 2**29)}
"""What a broker takes where its sink does not say."""
NAMES: Final = {"kafka": re.compile(r"[a-zA-Z0-9._-]{1,249}")}


class SinkLimits:
    """What a sink would not take, as far as that can be told without its broker."""

    def __init__(self, sink: SinkSettings | None) -> None:
        self._sink = sink
        self._object = None if sink is None else sink.sink_class(sink.config)

    def refusal(self, adoption: AdoptionSettings, job: Job, content: Content) -> str | None:
        if self._sink is None or self._object is None:
            return None
        data = content.body if content.payload is None else content.payload.encode("utf-8", "replace")
        largest = self._object.largest or LARGEST.get(self._sink.type)
        largest = min(largest or self._sink.message_bytes, self._sink.message_bytes)
        if len(data or b"") > largest:
            return f"sink {self._sink.name} takes at most {largest:,} bytes"
        try:
            name = self._object.destination(self._message(adoption, job, content))
        except Unsendable as error:
            return str(error)
        except Exception:  # noqa: BLE001 - a sink is anybody's code; the send will say what is wrong
            return None
        pattern = NAMES.get(self._sink.type)
        if name is not None and pattern is not None and not pattern.fullmatch(name):
            return f"the name of its destination is none that {self._sink.type} takes"
        return None

    def _message(self, adoption: AdoptionSettings, job: Job, content: Content) -> Message:
        payload = None if content.payload is None else content.payload.encode("utf-8", "replace")
        headers = read_headers(json.dumps(message_headers(adoption, job, content)))
        return Message(0, content.kind, content.key, payload, content.body, headers, uuid4(), 1, 0)
