"""The page of metrics, from their definitions."""

from collections.abc import Iterable, Iterator
from typing import Final

from relay.telemetry.metrics import Metrics
from relay.telemetry.stats import STALE_S
from relay.telemetry.stats_collector import INTERVAL_S, MAX_ROWS, MAX_SCHEDULED, MAX_TEXT_LENGTH, TIMEOUT_S
from relay.telemetry.stats_gauges import METRICS
from release.reference import page, table

HEADER: Final = ("metric", "type", "meaning")
SUFFIXES: Final = {"counter": "_total", "info": "_info"}
INTRODUCTION: Final = """
This page lists the metrics that a relay serves at `/metrics`, if it has an [`[http]` address](configuration.md#http).
[Monitoring](../operations/monitoring.md) explains the setup, and [Concepts](../start/concepts.md) defines the terms.
These two queries give each sink's throughput and its delivery lag:

```text
sum by (sink) (rate(relay_messages_total{outcome="delivered"}[5m]))
max by (sink) (relay_backlog_oldest_due_seconds)
```

## Per-process metrics

Each relay reports its own values. Sum a counter or a histogram over all relays. The gauges of the rate limit, the
window and the notification queue describe something that all relays share, so take their maximum.
"""
SHARED: Final = """
## Backlog and database metrics

Only the relay that [collects the statistics](#how-statistics-are-collected) exports these metrics.
"""
COLLECTION: Final = f"""
No label holds an error or a key. All destinations whose names depend on keys share the label
`destination="(named by key)"`. A message's kind or headers do appear in that label if the sink builds the destination's
name from them. At most 100 destinations have their own series, and their names are cut at {MAX_TEXT_LENGTH} characters.
All sinks that `relay apply` has not stored share the label `sink="(unknown)"`.

## How statistics are collected

One relay gathers the statistics for all relays, every {INTERVAL_S:g} seconds, or less often if the database is slow.
A relay with an `[http]` address is preferred. If that relay exits or hangs, another one takes over.

Each state of each sink is counted up to {MAX_ROWS:,} rows, or up to {MAX_SCHEDULED:,} for `later` and `retrying`.
Larger numbers are estimated from a sample. In a large backlog, the age of the oldest due message can be a minimum.
`relay_backlog_estimated_state` marks both cases. `relay status` always counts exactly.

Series disappear instead of going stale. That happens if a collection fails, or is older than {STALE_S:g} seconds.
If a statement takes over {TIMEOUT_S:g} seconds, the relay logs `backlog_not_counted`, and the statement's numbers are
estimated or missing. A server that hides its WAL position, such as Aurora without logical replication, has no series
that count bytes of WAL.
"""


def files() -> dict[str, str]:
    shared = [
        _row(name, labels, "counter" if name.endswith("_total") else "gauge", text)
        for name, (text, *labels) in METRICS.items()
    ]
    blocks = [INTRODUCTION, table(HEADER, _process_rows()), SHARED, table(HEADER, shared), COLLECTION]
    return {"docs/reference/metrics.md": page("Prometheus metrics", "the metrics' definitions", blocks)}


def _process_rows() -> Iterator[tuple[str, str, str]]:
    metrics = Metrics()
    metrics.begin("sink")
    # The client library has no public way to list the labels of a metric that has no series yet.
    for collector in metrics.registry._collector_to_names:
        for family in collector.collect():
            labels = family.samples[0].labels if family.samples else vars(collector)["_labelnames"]
            yield _row(family.name + SUFFIXES.get(family.type, ""), labels, family.type, family.documentation)


def _row(name: str, labels: Iterable[str], kind: str, text: str) -> tuple[str, str, str]:
    listed = ", ".join(label for label in labels if label != "le")
    return f"`{name}{{{listed}}}`" if listed else f"`{name}`", kind, text
