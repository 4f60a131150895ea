"""The histograms of steps, which take many values at once."""

import random

from prometheus_client import Histogram

from relay.telemetry.metrics import STEP_BOUNDS_S, StepDurations


def test_they_have_the_samples_of_the_library_s_histogram():
    chance, ours = random.Random(1), StepDurations("send")
    theirs = Histogram("relay_send_seconds", "", ["sink"], buckets=STEP_BOUNDS_S, registry=None)
    for sink, count in [("a", 50), ("idle", 0), ("a", 1), ("b", 200)]:
        seconds = [chance.choice([*STEP_BOUNDS_S, 0.0, 0.3, 31.0]) for _ in range(count)]
        ours.add(sink, list(seconds))
        series = theirs.labels(sink)
        for one in seconds:
            series.observe(one)

    def samples(collector):
        (family,) = collector.collect()
        return {
            (one.name, *sorted(one.labels.items())): one.value > 0 if "created" in one.name else round(one.value, 6)
            for one in family.samples
        }

    assert samples(ours) == samples(theirs)
