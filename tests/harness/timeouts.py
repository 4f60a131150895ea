"""The time-outs of sinks in tests."""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from sinks.base import Sink

UNHURRIED_S = 30.0
"""The `send_timeout` of a sink whose first answer a test takes as final.

A sink that runs out of time rightly defers its messages. Now and then a new Kafka client waits a second for one of
librdkafka's timers, and the look-up of an earlier claim makes five clients within half of this time.
"""


def send_timeout(sink: Sink[Any], seconds: float) -> AbstractContextManager[object]:
    """Inside the block. What the sink has told its client library stays as it is."""
    return patch.object(sink, "config", replace(sink.config, send_timeout=seconds))
