"""The configuration keys of a local sink."""

from __future__ import annotations

import re
from typing import Annotated, Final, Literal

from pydantic import Field, field_validator

from sinks import base
from sinks.quantities import Seconds
from sinks.sources import Consume

REFERENCE: Final = re.compile(r"[^\W\d]\w*(\.[^\W\d]\w*)*:[^\W\d]\w*(\.[^\W\d]\w*)*")
MAX_TIMEOUT_S: Final = 30 * 86_400.0


class LocalOptions(base.SinkOptions):
    """The keys of a sink that calls Python functions. See docs/sinks/local.md."""

    handlers: Annotated[dict[str, str], Field(min_length=1, description='a table such as { "Kind" = "module:name" }')]
    """The handler of each kind, as `module:function`.

    A kind may be a pattern: `*` matches any characters, `?` one. An exact kind wins, then the first matching pattern
    in the order of the file.
    """
    executor: Literal["thread", "process"] = "thread"
    """Where handlers run: in threads of the relay, or in child processes.

    "process" suits CPU-bound handlers, and those that may crash.
    """
    concurrency: Annotated[int, Field(ge=1, le=1000)] = 1
    """The most messages that one worker runs at the same time. `batch_messages` is by default 1,000 more."""
    timeout: Seconds = 600.0
    """The time limit of one job, up to 30 days. The handler is then interrupted, and the attempt counts as failed."""
    on_error: str | None = None
    """A `module:function` that is called with the exception and the message when a handler raises anything but `Retry`,
    `Reject` or `Defer`."""
    consume: Consume | None = None
    """A broker from which this sink also takes messages, such as `{ sink = "orders", group = "billing" }`."""

    @field_validator("on_error")
    @classmethod
    def _reference(cls, name: str | None) -> str | None:
        if name is not None and not REFERENCE.fullmatch(name):
            raise ValueError('"module:function", such as "shop.jobs:report_error"')
        return name

    @field_validator("handlers")
    @classmethod
    def _references(cls, handlers: dict[str, str]) -> dict[str, str]:
        for kind, name in handlers.items():
            if not kind or not REFERENCE.fullmatch(name):
                raise ValueError('"module:function" for each kind, such as "shop.jobs:send_receipt"')
        return handlers

    @field_validator("timeout")
    @classmethod
    def _in_bounds(cls, seconds: float) -> float:
        if not 0 < seconds <= MAX_TIMEOUT_S:
            raise ValueError("a duration above zero and up to 30 days")
        return seconds
