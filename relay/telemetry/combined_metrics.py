"""The metrics of all processes of `relay run --processes N`, as one set of series."""

import operator
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from prometheus_client.core import Metric, Sample
from prometheus_client.registry import Collector

from relay.telemetry.stats_gauges import METRICS

Combine = Callable[[float, float], float]

GAUGES: Final[dict[str, Combine]] = {"relay_unsettled_claims": operator.add, "relay_listener_up": min}
"""How the values of a gauge in two processes combine, by its name. For any other gauge it is the maximum."""
PARENT_ONLY: Final = frozenset({"relay_ready", "relay_stuck_threads", *METRICS})
"""The metrics whose value in the parent is already that of all processes."""


class CombinedMetrics(Collector):
    """The Prometheus collector that adds the children's counters and histograms to the parent's, and combines gauges.

    Args:
        own: the parent's metrics.
        others: returns the metrics of all children.
    """

    def __init__(self, own: Collector, others: Callable[[], Iterable[Metric]]) -> None:
        self._parent = own
        self._child_metrics = others

    def collect(self) -> Iterator[Metric]:
        families: dict[str, Metric] = {}
        series: dict[str, dict[object, Sample]] = {}
        for family in (
            *self._parent.collect(),
            *(metric for metric in self._child_metrics() if metric.name not in PARENT_ONLY),
        ):
            families.setdefault(family.name, Metric(family.name, family.documentation, family.type, family.unit))
            samples = series.setdefault(family.name, {})
            for sample in family.samples:
                key = (sample.name, frozenset(sample.labels.items()))
                if earlier_sample := samples.get(key):
                    sample = sample._replace(value=_combine(family, sample)(earlier_sample.value, sample.value))
                samples[key] = sample
        for name, family in families.items():
            family.samples = list(series[name].values())
            yield family


def _combine(family: Metric, sample: Sample) -> Combine:
    if family.type not in ("counter", "histogram"):
        return GAUGES.get(family.name, max)
    return min if sample.name == f"{family.name}_created" else operator.add
