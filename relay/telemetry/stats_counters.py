"""Delivery counters and latency histograms that can be summed over batches and over relays."""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import accumulate, chain, pairwise
from operator import add, sub
from types import MappingProxyType
from typing import Any, Final, NamedTuple

BOUNDS_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 900, 3600)
"""Upper bounds of the latency buckets that Prometheus gets, in seconds. One more bucket takes all higher latencies."""
_BOUNDS_US: Final = tuple(round(bound * 1e6) for bound in BOUNDS_S)
_BUCKETS: Final = len(BOUNDS_S) + 1
SIGNIFICANT_BITS: Final = 5
"""The leading bits of a latency that `Counters.rounded` keeps, so that it is at most 6 % too low."""


class Counters(NamedTuple):
    """The numbers of delivered and failed messages in some period, and the latencies of the delivered ones."""

    delivered: int = 0
    failed: int = 0
    """Messages that were retried or made dead. Held messages have not failed."""
    latencies: Sequence[int] = (0,) * _BUCKETS
    """The number of delivered messages in each bucket of `BOUNDS_S`; not cumulative."""
    rounded: Mapping[int, int] = MappingProxyType({})
    """The number of delivered messages by latency in microseconds, rounded down to `SIGNIFICANT_BITS`. Percentiles come
    from these: within a bucket of `BOUNDS_S`, 6 minutes cannot be told from 15."""

    def plus(self, other: Counters) -> Counters:
        rounded = dict(self.rounded)
        for latency, messages in other.rounded.items():
            rounded[latency] = rounded.get(latency, 0) + messages
        latencies = tuple(map(add, self.latencies, other.latencies, strict=False))
        return Counters(self.delivered + other.delivered, self.failed + other.failed, latencies, rounded)

    def minus(self, other: Counters) -> Counters:
        rounded = {
            us: increase for us, messages in self.rounded.items() if (increase := messages - other.rounded.get(us, 0))
        }
        latencies = tuple(map(sub, self.latencies, other.latencies, strict=False))
        return Counters(self.delivered - other.delivered, self.failed - other.failed, latencies, rounded)

    def latency(self, quantile: float) -> float | None:
        """Return a latency quantile (above 0, up to 1) in seconds, rounded down; None if nothing was delivered."""
        if not self.rounded:
            return None
        latencies = sorted(self.rounded)
        cumulative_counts = list(accumulate(self.rounded[latency] for latency in latencies))
        return latencies[bisect_left(cumulative_counts, quantile * cumulative_counts[-1])] / 1e6

    def to_row(self) -> dict[str, Any]:
        """Return the columns of `relay.figures_tallies`. In `latencies`, the pairs of `rounded` follow the buckets."""
        latencies = [*self.latencies, *chain.from_iterable(self.rounded.items())]
        return {"delivered": self.delivered, "failed": self.failed, "latencies": latencies}

    @classmethod
    def from_row(cls, delivered: int, failed: int, latencies: Sequence[int]) -> Counters:
        """Return the counters that `to_row` stored."""
        buckets = latencies[:_BUCKETS]
        pairs = latencies[_BUCKETS:]
        return cls(delivered, failed, buckets, rounded=dict(zip(pairs[::2], pairs[1::2], strict=False)))


def count_batch(began_us: list[int], acknowledged_us: int, failed: int) -> Counters:
    """Return the `Counters` of one batch. `began_us` is sorted in place, so that each bucket needs only one binary
    search.

    Args:
        began_us: the start of each delivered message's latency, in microseconds on the clock of `acknowledged_us`.
        acknowledged_us: when the broker acknowledged the batch, in microseconds.
        failed: the number of the batch's messages that were retried or made dead.
    """
    began_us.sort()
    delivered = len(began_us)
    counts_above = [delivered, *[bisect_left(began_us, acknowledged_us - bound) for bound in _BOUNDS_US], 0]
    buckets = [above_lower - above_upper for above_lower, above_upper in pairwise(counts_above)]
    return Counters(delivered, failed, buckets, _rounded(began_us, acknowledged_us))


def _rounded(began_us: list[int], acknowledged_us: int) -> dict[int, int]:
    """Return `Counters.rounded` for the sorted start times `began_us`."""
    counts = {}
    start = 0
    while start < len(began_us):
        latency = max(acknowledged_us - began_us[start], 0)
        dropped_bits = max(latency.bit_length() - SIGNIFICANT_BITS, 0)
        latency = latency >> dropped_bits << dropped_bits
        end = bisect_left(began_us, acknowledged_us - latency + 1, start) if latency else len(began_us)
        counts[latency] = end - start
        start = end
    return counts
