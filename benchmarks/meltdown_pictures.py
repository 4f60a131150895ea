"""The samples of `meltdown.py`, and their pictures."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import pygal
from pygal.style import Style

QUEUES = {"textbook": "textbook queue", "rows": "relay", "ordered": "relay, ordered"}
COLORS = {"textbook": "#d55e00", "rows": "#0072b2", "ordered": "#009e73"}
PICTURES = {
    "waiting": ("queue", "Queue length (messages)"),
    "claim_ms": ("claims", "Time of a claim (ms, mean of each second)"),
    "dead": ("dead", "Dead tuples"),
}
"""For a field of `Sample`: the name of its file, and its title."""


class Sample(NamedTuple):
    second: int
    waiting: int
    claim_ms: float
    dead: int
    cpu: float
    """Seconds that the consumer's backends used in this second."""
    written: int


class Run(NamedTuple):
    samples: list[Sample]
    holds: list[tuple[float, float]]
    """From which second to which the snapshot was held: on the primary, on the standby."""
    said: list[str]
    """Output of the doctor, the watchdog and `relay audit`."""

    @classmethod
    def of(cls, document: list[Any]) -> Run:
        samples, holds, said = document
        return cls([Sample(*one) for one in samples], holds, said)


def _padded(value: float) -> str:
    """All labels have one length, so the axes of all pictures line up."""
    return f"{value:,.0f}".rjust(7, "\N{FIGURE SPACE}")


def draw(runs: Mapping[str, Run], folder: Path) -> None:
    """Write one SVG for each of `PICTURES`. The holds of the first run are shaded."""
    style = Style(
        background="#ffffff", plot_background="#ffffff", colors=("#e8e8e8", *(COLORS[queue] for queue in runs)),
        font_family="sans-serif", label_font_size=12, major_label_font_size=12, title_font_size=14, opacity=1,
        stroke_opacity=1, stroke_width=2, guide_stroke_color="#bbbbbb", major_guide_stroke_color="#bbbbbb",
    )  # fmt: skip
    folder.mkdir(exist_ok=True)
    for field, (name, title) in PICTURES.items():
        lines = {queue: [(one.second, getattr(one, field)) for one in run.samples] for queue, run in runs.items()}
        top = max(value for line in lines.values() for _, value in line)
        chart = pygal.XY(
            title=title, x_title="seconds", width=820, height=290, margin_bottom=36, style=style, js=[],
            show_dots=False, max_scale=6,
            legend_at_bottom=True, legend_at_bottom_columns=4, truncate_legend=-1, value_formatter=_padded,
            x_value_formatter="{:.0f}".format, x_labels=range(0, max(map(len, lines.values())), 10), no_prefix=True,
        )  # fmt: skip
        holds = next(iter(runs.values())).holds
        shade = [corner for start, end in holds for corner in ((start, 0), (start, top), (end, top), (end, 0))]
        chart.add("snapshot held", shade, fill=True)
        for queue, line in lines.items():
            chart.add(QUEUES[queue], line)
        # pygal always adds its settings as a script, which a picture does not need.
        picture = re.sub(r"<script.*?</script>", "", chart.render(is_unicode=True), flags=re.DOTALL)
        (folder / f"meltdown-{name}.svg").write_text(picture, encoding="utf-8")
