"""Latency percentiles and the rate of failures, as the stats have them."""

import math
import random

import pytest

from relay.claims.settlement import Settlement
from relay.telemetry.metrics import Metrics
from relay.telemetry.stats_counters import Counters, count_batch


def test_six_minutes_are_not_shown_as_fifteen():
    assert 340 < count_batch([0] * 1000, 360_000_000, failed=0).latency(0.99) <= 360


@pytest.mark.parametrize("seed", range(20))
def test_a_percentile_is_never_too_high_and_at_most_six_percent_too_low(seed):
    chance, before, everything = random.Random(seed), count_batch([0], 5, failed=0), []
    total = before
    for _ in range(5):
        batch = [int(10 ** chance.uniform(0, chance.randint(1, 12))) - 3 for _ in range(chance.randint(1, 200))]
        total = total.plus(count_batch([-us for us in batch], 0, failed=0))
        everything += [max(us, 0) / 1e6 for us in batch]
    stored = Counters.from_row(**total.minus(before).to_row())
    for quantile in (0.5, 0.99, 1):
        exact = sorted(everything)[math.ceil(quantile * len(everything)) - 1]
        assert exact * 0.94 <= stored.latency(quantile) <= exact


def test_held_messages_have_not_failed():
    metrics, settlement = Metrics(), Settlement()
    settlement.on_hold[1] = [object()] * 3
    metrics.settled("main", settlement, 0)
    assert metrics.counters.totals()["main"].failed == 0
    assert metrics.registry.get_sample_value("relay_messages_total", {"sink": "main", "outcome": "held"}) == 3


def test_a_bucket_includes_its_bound_and_a_clock_that_is_behind_gives_no_negative_latency():
    metrics = Metrics()
    metrics.count("main", {"delivered": 4}, [500, -2500, -2501, -4_000_000_000], 0)

    def sample(suffix, **labels):
        return metrics.registry.get_sample_value(f"relay_delivery_latency_seconds_{suffix}", {"sink": "main", **labels})

    assert [sample("bucket", le=le) for le in ("0.001", "0.0025", "0.005", "3600.0", "+Inf")] == [1, 2, 3, 3, 4]
    assert sample("sum") == pytest.approx(4000.005001, abs=1e-7)
