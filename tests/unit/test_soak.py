"""The verdict of the soak test. `tests/e2e/test_soak.py` has a real run."""

from contextlib import nullcontext

import pytest

from benchmarks.report import Report
from tests.soak.growth import Gauge, judge


@pytest.mark.parametrize(
    ("descriptors", "passes"),
    [
        pytest.param([50] * 80, True, id="flat"),
        pytest.param([*range(0, 50, 5), *[50] * 70], True, id="warm-up"),
        pytest.param([*[50] * 78, 90, 50], True, id="a peak"),
        pytest.param([50 + number // 2 for number in range(80)], False, id="one leaks in every second round"),
        pytest.param(range(0, 50, 5), True, id="too short to tell"),
    ],
)
def test_only_lasting_growth_fails(descriptors, passes):
    report = Report("soak", module="tests.soak", save=False)
    judge(report, [{Gauge("relay 1", "descriptors"): value} for value in descriptors])
    with nullcontext() if passes else pytest.raises(SystemExit, match="3"):
        report.finish()
