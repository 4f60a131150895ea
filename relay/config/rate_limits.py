"""The keys that throttle a sink, `rate` and `window`, and the check that its sink type supports the window."""

import re
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Annotated, Final

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, PlainSerializer

from relay.config.key_paths import KeyPath
from relay.config.types import Count, Seconds
from sinks.base import BadOption, Sink, SinkConfig
from sinks.quantities import LARGEST, NUMBER, parse_duration, parse_number
from sinks.window import Measured, Wanted

_RATE: Final = re.compile(
    rf"\+?({NUMBER})(k)? ?(?:(?:msgs?|messages?|jobs?|req(?:uest)?s?) ?)?(?:rps|(?:/|per ) ?(.+))?"
)
_UNITS: Final = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}


def parse_rate(value: object) -> float:
    """Parse `"500/s"`, `"30 per minute"`, `"100/10s"` or a number into messages per second. Raises `ValueError`."""
    text = f"{value:.30f}" if isinstance(value, float) else str(value)
    rate = None
    if match := _RATE.fullmatch(" ".join(text.lower().split())):
        number, thousands, period = match.groups("")
        with suppress(ValueError, ZeroDivisionError):
            seconds = parse_duration(f"1{period}" if period.isalpha() else period or "1s")
            rate = float(parse_number(number)) * (1000 if thousands else 1) / seconds
    if rate is None:
        raise ValueError('a rate without a sign or an exponent, such as "500/s", "30/m" or "100/10s"')
    if not 0 < rate <= LARGEST:
        raise ValueError(f"a rate of at most {LARGEST:,}/s" if rate else 'a rate above zero, such as "500/s"')
    return rate


def format_rate(rate: float) -> str:
    """Format messages per second in the smallest unit of time that has at least one message: 0.5 is `"30/m"`."""
    unit = next((unit for unit, seconds in _UNITS.items() if rate * seconds > 0.999999), "d")
    return f"{round(rate * _UNITS[unit], 3):.10g}/{unit}"


def _parse_percentage(value: object) -> float:
    match = re.fullmatch(rf"\s*({NUMBER})\s*%\s*", str(value))
    if match is None or not 0 < parse_number(match[1]) <= 100:
        raise ValueError('a percentage above 0% and up to 100%, such as "70%"')
    return float(parse_number(match[1])) / 100


Rate = Annotated[float, BeforeValidator(parse_rate), PlainSerializer(format_rate)]
"""A number of messages per second."""
Percentage = Annotated[float, BeforeValidator(_parse_percentage), PlainSerializer(lambda part: f"{part * 100:g}%")]
"""A fraction from 0 to 1, which is written as a percentage."""


class Window(BaseModel):
    """Limits on the backlog in the broker, above which relays stop sending.

    Set at least one of `depth`, `age` and `memory`. For the settings that each sink type supports, see
    docs/guides/rate-limits.md.
    """

    model_config = ConfigDict(extra="forbid", frozen=True)

    depth: Count | None = None
    """The maximum number of messages that are waiting in the broker or in flight to it."""
    age: Seconds | None = None
    """The longest time that a message may wait in the broker before a consumer takes it."""
    memory: Percentage | None = None
    """The part of Redis's `maxmemory` that may be in use, such as `"70%"`.

    If Redis has no `maxmemory`, it refers to the host's memory.
    """
    queues: tuple[Annotated[str, Field(min_length=1)], ...] = ()
    """The queues to measure. Their backlogs are added together."""
    unacked: bool = False
    """True if `depth` also counts messages that consumers have taken and not yet acknowledged.

    Pending entries of a Redis stream that no consumer claims can then keep the window full permanently. The tasks of a
    crashed Celery worker can keep it full for an hour.
    """
    open_after: Seconds = 60.0
    """If the broker's backlog cannot be measured for this long, the window stops limiting delivery."""

    def __bool__(self) -> bool:
        return bool(self.depth or self.age or self.memory)

    @property
    def wanted(self) -> Wanted:
        """The measurements that the sink must read from its broker for this window."""
        return Wanted(self.depth, self.age is not None, self.memory is not None, self.queues, self.unacked)


def window_problems(window: Window, sink_class: type[Sink], config: SinkConfig) -> Iterator[tuple[KeyPath, str]]:
    """Yield the path and the expected value of each window key that the sink cannot honour. Connects to nothing."""
    if not window:
        if window.model_fields_set:
            yield ("window",), "at least one of depth, age and memory"
        return
    if window.unacked and not window.depth:
        yield ("window", "unacked"), "this key only together with depth"
    with closing(sink_class(config)) as sink:
        if not isinstance(sink, Measured):
            yield ("window",), "no window: this sink type cannot tell what its consumers have taken; use rate"
            return
        unsupported_keys = [key for key, value in window.wanted._asdict().items() if value and key not in sink.measures]
        for key in unsupported_keys:
            yield ("window", key), f"a key that this sink type honours ({', '.join(sorted(sink.measures))})"
        try:
            if not unsupported_keys:
                sink.check_window(window.wanted)
        except BadOption as error:
            yield tuple(error.name.split(".")), error.expected
