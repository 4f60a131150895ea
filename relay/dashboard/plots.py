"""Turns stats into SVG paths and labels for plots. The SVG of the lines stretches; the labels do not, so they are
readable at any width."""

import json
import math
from collections.abc import Callable, Sequence
from itertools import count
from typing import Final, NamedTuple

from relay.adopt.cutover.samples import PlotPoint
from relay.dashboard.formats import about, about_span, moment, number, rounded, span
from relay.telemetry.stats import Point

WIDTH, HEIGHT = 1000, 100
GAP_POINTS: Final = 2.5
"""A plot's line has a gap where two neighbouring points are more than this many regular intervals apart."""
MAX_Y_STEPS: Final = 4
MAX_X_STEPS: Final = 5
STEPS_S: Final = (
    0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200,
    10_800, 21_600, 43_200,
)  # fmt: skip
"""The distances between the labels of an axis of time, in seconds. Longer ones are whole days."""


def _backlog(messages: float | None) -> str:
    """Format a number of messages. A point does not record whether it was estimated, so a large one is rounded."""
    return about(messages) if messages and messages >= 1000 else number(messages)


def _percent(share: float | None) -> str:
    return "–" if share is None else f"{share:.0f}\N{NO-BREAK SPACE}%"


Layout = tuple[tuple[str, Callable[[float | None], str], dict[str, str]], ...]
"""For each plot: its title, the format of its values, and the name of each line by the field of a point."""

PLOTS: Final[Layout] = (
    ("Messages per second", number, {"delivered": "delivered", "failed": "failed"}),
    ("From insert to broker", about_span, {"latency_p50": "median", "latency_p99": "99th percentile"}),
    ("Waiting messages", _backlog, {"due": "due", "waiting": "others"}),
    ("Age of the oldest due message", span, {"oldest_due_seconds": "oldest"}),
)
SHARE_PLOT: Final[Layout] = (("Rollout percentage", _percent, {"share": "set", "measured_share": "measured"}),)
SIDES_PLOTS: Final[Layout] = (
    ("Jobs per second", number, {"relay_rate": "relays", "native_rate": "existing workers"}),
    ("Due jobs", _backlog, {"relay_due": "outbox", "native_due": "jobs table"}),
)


class Line(NamedTuple):
    name: str
    path: str
    """The attribute `d` of an SVG path."""
    dot: str
    """The SVG path of a dot on the last point, which makes even a line with a single point visible."""
    last: str
    most: str


class Plot(NamedTuple):
    title: str
    levels: list[str]
    """The labels of the vertical axis at equal distances, from the upper edge down to zero."""
    times: list[tuple[float, str]]
    """The labels of the horizontal axis, as pairs of the distance from the left edge in percent and the UTC time."""
    grid: str
    """The attribute `d` of the SVG path with a line for each label."""
    lines: list[Line]
    readings: str
    """The hover data as JSON. Each point is a list of its horizontal position in percent, its time and its values."""


def plots(
    points: Sequence[Point | PlotPoint], start: float, end: float, minutes_per_point: float, layout: Layout = PLOTS
) -> list[Plot]:
    """Return one `Plot` for each entry of `layout`, drawn from `points`, from `start` to `end` (in seconds since
    1970)."""

    def percent(timestamp: float) -> float:
        return round(min(max((timestamp - start) / (end - start), 0), 1) * 100, 2)

    label_interval = int(_step((end - start) / MAX_X_STEPS, 60, is_time=True))
    times = [
        (percent(timestamp), _clock(timestamp))
        for timestamp in range(math.ceil(start / label_interval) * label_interval, int(end) + 1, label_interval)
    ]
    results = []
    for title, format_value, fields in layout:
        series = {name: _values_by_time(points, field) for field, name in fields.items()}
        is_time = format_value in (span, about_span)
        max_value = max((value for values in series.values() for value in values.values()), default=0) or 1
        step = _step(max_value / MAX_Y_STEPS, 1 if format_value in (_backlog, _percent) else 0.001, is_time=is_time)
        steps = math.ceil(max_value / step)
        lines = [
            Line(
                name,
                _path(values, percent, steps * step, GAP_POINTS * 60 * minutes_per_point),
                _path(dict(list(values.items())[-1:]), percent, steps * step, 0),
                format_value(values.get(points[-1].at)),
                format_value(max(values.values(), default=None)),
            )
            for name, values in series.items()
        ]
        format_level = span if is_time else rounded
        levels = [format_level(n * step) for n in range(steps, 0, -1)] + ["0"]
        grid = "".join(f"M0 {n / steps * HEIGHT:.1f}H{WIDTH}" for n in range(steps + 1))
        grid += "".join(f"M{position / 100 * WIDTH:.1f} 0V{HEIGHT}" for position, _ in times)
        readings = [
            [percent(point.at), _clock(point.at), *(format_value(values.get(point.at)) for values in series.values())]
            for point in points
        ]
        results.append(Plot(title, levels, times, grid, lines, json.dumps(readings, ensure_ascii=False)))
    return results


def _values_by_time(points: Sequence[Point | PlotPoint], field: str) -> dict[float, float]:
    values = ((point.at, getattr(point, field)) for point in points)
    return {timestamp: value for timestamp, value in values if _is_number(value)}


def _is_number(value: float | None) -> bool:
    return value is not None and math.isfinite(value)


def _clock(timestamp: float) -> str:
    return moment(timestamp).strftime("%H:%M")


def _step(min_step: float, resolution: float, *, is_time: bool) -> float:
    """Return the smallest round distance between two labels that is at least `min_step` and `resolution`."""
    min_step = max(min_step, resolution)
    if is_time and min_step <= STEPS_S[-1]:
        return next(step for step in STEPS_S if step >= min_step)
    unit = 86_400 if is_time else resolution
    round_steps = (digit * unit * 10.0**power for power in count() for digit in (1, 2, 5))
    return next(step for step in round_steps if step >= min_step)


def _path(values: dict[float, float], percent: Callable[[float], float], top: float, gap_s: float) -> str:
    steps = []
    previous_timestamp = -math.inf
    for timestamp, value in values.items():
        position = f"{percent(timestamp) / 100 * WIDTH:.1f} {HEIGHT - value / top * HEIGHT:.1f}"
        # A line of no length is drawn as a dot, so a single minute can be seen.
        steps.append(f"M{position}h0" if timestamp - previous_timestamp > gap_s else f"L{position}")
        previous_timestamp = timestamp
    return "".join(steps)
