"""The results of a run: figures with their targets, and Markdown tables and a chart for the docs."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

import pygal
from pygal.style import Style

from benchmarks.peers.contestants import CONTESTANTS, OVER_NETWORK, Relay
from benchmarks.peers.rounds import Backlog, Steady
from benchmarks.report import Report

RELAY_COLOR, PEER_COLOR = "#0072b2", "#a6adb4"
TO_KAFKA = (*OVER_NETWORK, "bare-loop")
FIELDS = {
    "messages_per_s": ("throughput", "messages/s"),
    "p50_ms": ("latency, p50", "ms"),
    "p99_ms": ("latency, p99", "ms"),
    "sender_us": ("sender CPU", "µs/message"),
    "postgres_us": ("PostgreSQL CPU", "µs/message"),
    "broker_us": ("broker CPU", "µs/message"),
    "sessions_us": ("PostgreSQL CPU in the sender's sessions", "µs/message"),
    "memory_mib": ("peak memory", "MiB"),
}
"""The name and the unit of each field of `Backlog` and `Steady`."""


class Target(NamedTuple):
    """A bound for the ratio of one field between two contestants."""

    title: str
    rate: int | None
    """The messages a second of a steady flow; None for the backlog."""
    field: str
    ours: str
    theirs: str
    at_least: float | None = None
    at_most: float | None = None


_KAFKA = ("relay-kafka", "debezium")
_BRIDGES = ("bridge", "released-bridge")
_THROUGHPUT = (None, "messages_per_s")
_AGAINST_FLOOR = {
    ("relay-stream", "sessions_us"): {20: 4.3, 200: 2.6},
    ("relay-stream", "p50_ms"): {20: 2.8, 200: 3.8, 1000: 3.1},
    ("relay-ordered", "sessions_us"): {20: 4.9, 200: 3.3},
    ("relay-ordered", "p50_ms"): {20: 3.2, 200: 4.3, 1000: 4.0},
}
TARGETS = (
    Target("throughput to Kafka in order, against Debezium", *_THROUGHPUT, *_KAFKA, at_least=1.0),
    Target("peak memory, against Debezium", None, "memory_mib", *_KAFKA, at_most=0.25),
    Target("throughput to Kafka in order, against the bare loop", *_THROUGHPUT, "relay-kafka", "bare-loop", 0.3),
    Target(
        "throughput to a Redis stream, against Graphile Worker", *_THROUGHPUT, "relay-stream", "graphile-worker", 1.4
    ),
    Target("throughput to Sidekiq, against Graphile Worker", *_THROUGHPUT, "relay-sidekiq", "graphile-worker", 1.7),
    *(
        Target(
            f"{name}, {rate} a second: {FIELDS[field][0]}, against the floor", rate, field, name, "floor", None, most
        )
        for (name, field), most_by_rate in _AGAINST_FLOOR.items()
        for rate, most in most_by_rate.items()
    ),
    Target("200 a second to Kafka: latency, p50, against Debezium", 200, "p50_ms", *_KAFKA, at_most=1.0),
    Target("200 a second to Kafka: PostgreSQL CPU, against Debezium", 200, "postgres_us", *_KAFKA, at_most=4.4),
    Target("the same with linger", 200, "postgres_us", "relay-kafka-linger", "debezium", at_most=2.4),
)
"""The pass marks, which find a regression. Most allow a margin of a quarter, because runs differ by nearly that."""
NETWORK_TARGETS = (
    Target("throughput to Kafka in order, against Debezium", *_THROUGHPUT, *_KAFKA, at_least=0.75),
    Target("200 a second to Kafka: latency, p50, against Debezium", 200, "p50_ms", *_KAFKA, at_most=3.0),
    Target("a bridge's throughput, against the earlier release", *_THROUGHPUT, *_BRIDGES, at_least=0.9),
    Target("a bridge's latency, p50, against the earlier release", 200, "p50_ms", *_BRIDGES, at_most=1.25),
)


@dataclass(frozen=True)
class Results:
    """The medians of a run, and the size of each backlog, by contestant."""

    messages: Mapping[str, int]
    backlog: Mapping[str, Backlog]
    steady: Mapping[int, Mapping[str, Steady]]
    """By the rate."""
    targets: Sequence[Target] = TARGETS

    def ratios(self) -> Iterator[tuple[Target, float]]:
        """Yield each target whose two contestants have run, with its ratio."""
        for target in self.targets:
            found = self.backlog if target.rate is None else self.steady.get(target.rate, {})
            if target.ours in found and target.theirs in found:
                yield target, getattr(found[target.ours], target.field) / getattr(found[target.theirs], target.field)

    def add_to(self, report: Report) -> None:
        backlogs = [(name, f"backlog of {self.messages[name]}", one) for name, one in self.backlog.items()]
        flows = [(name, f"{rate} a second", one) for rate, found in self.steady.items() for name, one in found.items()]
        for name, load, result in (*backlogs, *flows):
            for field, value in result._asdict().items():
                report.add(f"{name}, {load}: {FIELDS[field][0]}", value, FIELDS[field][1])
        for target, ratio in self.ratios():
            report.add(
                target.title, ratio, "times", versus="same run", at_least=target.at_least, at_most=target.at_most
            )

    def markdown(self) -> str:
        """Return the tables."""
        cpu = "CPU a message: sender, PostgreSQL, broker"
        backlog = [
            (CONTESTANTS[name].title, f"{self.messages[name]:,}", _rate(one), _cpu(one), f"{one.memory_mib:,.0f} MiB")
            for name, one in self.backlog.items()
        ]
        steady = [
            (
                CONTESTANTS[name].title,
                f"{rate:,}",
                f"{one.p50_ms:.1f} ms",
                f"{one.p99_ms:.1f} ms",
                _cpu(one),
                f"{one.sessions_us:,.0f} µs",
            )
            for rate, found in self.steady.items()
            for name, one in found.items()
        ]
        ratios = [(target.title, f"{ratio:.2f}") for target, ratio in self.ratios()]
        tables = (
            (("backlog", "messages", "messages a second", cpu, "peak memory"), backlog),
            (
                ("steady flow", "messages a second", "latency, p50", "latency, p99", cpu, FIELDS["sessions_us"][0]),
                steady,
            ),
            (("ratio", "result"), ratios),
        )
        return "\n".join(_table(head, rows) for head, rows in tables if rows)

    def draw(self, file: Path, payload_bytes: int) -> None:
        """Write the throughput as an SVG bar chart. Its own white background suits light and dark pages."""
        style = Style(
            background="#ffffff", plot_background="#ffffff", foreground="#1f2328", foreground_strong="#1f2328",
            font_family="sans-serif", label_font_size=14, major_label_font_size=14, title_font_size=15,
            value_font_size=14, value_colors=("#1f2328",), opacity=1, stroke_opacity=0,
        )  # fmt: skip
        labels, bars = [], []
        for has_no_kafka, names in groupby(self.backlog, lambda name: name not in TO_KAFKA):
            if has_no_kafka and bars:  # A gap between the two comparisons.
                labels.append("")
                bars.append(None)
            for name in names:
                color = RELAY_COLOR if issubclass(CONTESTANTS[name], Relay) else PEER_COLOR
                labels.append(CONTESTANTS[name].title)
                bars.append({"value": round(self.backlog[name].messages_per_s), "color": color})
        chart = pygal.HorizontalBar(
            title=f"Messages a second from a backlog in PostgreSQL ({payload_bytes} bytes each; more is better)",
            width=820, height=70 + 32 * len(bars), style=style, js=[], no_prefix=True, show_legend=False,
            show_x_labels=False, print_values=True, print_values_position="top", truncate_label=-1,
            range=(0, 1.15 * max(one.messages_per_s for one in self.backlog.values())),
            value_formatter=lambda value: f"{round(value, -2):,.0f}",
            css=[*pygal.Config.css.value, "inline:.text-overlay text.value { text-anchor: start }"],
        )  # fmt: skip
        chart.x_labels = labels[::-1]  # pygal draws from the bottom up.
        chart.add("", bars[::-1])
        # pygal always adds its settings as a script, which a picture does not need.
        picture = re.sub(r"<script.*?</script>", "", chart.render(is_unicode=True), flags=re.DOTALL)
        file.write_text(picture, encoding="utf-8")


def _rate(result: Backlog) -> str:
    return f"{round(result.messages_per_s, -2):,.0f}"


def _cpu(result: Backlog | Steady) -> str:
    broker = f"{result.broker_us:,.0f}" if result.broker_us else "–"
    return f"{result.sender_us:,.0f}, {result.postgres_us:,.0f}, {broker} µs"


def _table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in (head, ["---"] * len(head), *rows))
