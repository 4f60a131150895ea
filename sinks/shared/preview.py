"""A message as a sink's consumer would get it, made without contacting the broker."""

import json
from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from sinks.base import Message, Number, Sink
from sinks.shared.envelopes.celery import named, task_id_of, to_task
from sinks.wire import digits_kept

_USUAL_TASK_HEADERS: Final = frozenset({"task", "id", "root_id", "lang", "retries"})


class Preview(NamedTuple):
    """The parts of a job that decide what its consumer does."""

    name: str
    """The name of the class, the task or the job; else the message's kind."""
    arguments: bytes | None
    """The JSON text that the consumer's code is called with; None for a binary body."""
    headers: Mapping[str, Any]
    retry: Mapping[str, Any] = {}
    """The consumer's own fields that limit or count its retries."""


class Previewed(ABC):
    """A mixin for a sink that gives a message the form of a job."""

    @abstractmethod
    def preview(self, message: Message) -> Preview:
        """Return the job that `send` would make of a message. Raises `Unsendable` if it would reject the message."""


class Rendered(ABC):
    """A mixin for a sink that can show exactly what it would write to its broker."""

    @abstractmethod
    def render(self, message: Message) -> dict[str, str | None]:
        """Return the parts of the job or record as text, by name. May raise `Unsendable` or `SinkUnavailable`."""


def preview(sink: Sink | Previewed | None, message: Message) -> Preview:
    """Return a message as the sink's consumer would get it, without an envelope for events. May raise `Unsendable`."""
    if isinstance(sink, Previewed):
        return sink.preview(message)
    if sink is not None and getattr(sink.config.options, "envelope", None) == "celery":
        return task_preview(message, sink.config.options)
    return Preview(message.kind, message.payload, message.headers)


def task_preview(message: Message, options: Any) -> Preview:
    """Return a message as a Celery task. `options` are those of a sink with the keys for Celery."""
    headers, body, _ = to_task(named(message, options), task_id_of(message), options.json_types)
    args, kwargs, _ = json.loads(body, parse_float=Number)
    arguments = digits_kept({"args": args, "kwargs": kwargs}, ascii_only=True).encode()
    extra_headers = {name: value for name, value in headers.items() if name not in _USUAL_TASK_HEADERS}
    return Preview(headers["task"], arguments, extra_headers, {"retries": headers["retries"]})
