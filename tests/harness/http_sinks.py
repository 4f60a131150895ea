"""HTTP sinks for tests."""

from contextlib import closing
from uuid import uuid4

from sinks.base import SinkConfig
from sinks.http.options import HttpOptions
from sinks.http.sink import HttpSink
from sinks.testing import batch


def opened(url=None, *, name=None, ordered=False, send_timeout=20.0, **options):
    """A context manager of a sink. Without a `name` it shares no state with another."""
    checked = HttpOptions.model_validate({"url": url, **options})
    return closing(HttpSink(SinkConfig(name or uuid4().hex, checked, send_timeout=send_timeout, ordered=ordered)))


def send(sink, *messages, **changes):
    return list(sink.send(batch(messages, **changes)))
