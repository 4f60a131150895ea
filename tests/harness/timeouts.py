"""Another time-out for single calls of a sink."""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from sinks.base import Sink


def send_timeout(sink: Sink[Any], seconds: float) -> AbstractContextManager[object]:
    """Inside the block. What the sink has told its client library stays as it is."""
    return patch.object(sink, "config", replace(sink.config, send_timeout=seconds))
