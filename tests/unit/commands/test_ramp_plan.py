"""The steps of `relay cutover ramp`, as people write them."""

from __future__ import annotations

import pytest

from relay.adopt.cutover.ramp.state import Plan
from relay.commands.ramp import make_plan
from relay.errors import UsageError


def steps_of(text, seconds=None):
    return [(step.share, step.seconds) for step in make_plan(Plan(), text, seconds, {}).steps]


@pytest.mark.parametrize(
    "text", ["", "1,10,50,100", "1 10 50 100", "1, 10, 50, 100 %", "1% 10% 50% 100%", "1;10;50;100,"]
)
def test_shares(text):
    assert steps_of(text, 60) == [(1, 60), (10, 60), (50, 60), (100, 60)]


@pytest.mark.parametrize("text", ["5:90m,20,100:2h", "5%=1h 30m 20 100: 2 hours", "5:1h30m, 20:10min, 100 %:7200"])
def test_times_of_their_own(text):
    assert steps_of(text) == [(5, 5400), (20, 600), (100, 7200)]


@pytest.mark.parametrize("text", ["50,10", "10,10", "0,10", "101", "0.5", "1,,10", "ten", "10:", "10:1,5h", "10:6M"])
def test_wrong_steps(text):
    with pytest.raises(UsageError, match="1,10,50,100"):
        steps_of(text)


def test_what_is_not_given_stays_as_in_the_last_plan():
    last = make_plan(Plan(), "5:1h,100:2h", None, {"min_jobs": 3, "queues": ("a",), "max_failed": 1.0})
    assert make_plan(last, "", None, {"min_jobs": None, "queues": ()}) == last
    assert make_plan(last, last.text(), None, {"min_jobs": 3}) == last
    assert make_plan(last, "", None, {"max_failed": 0.0}).max_failed == 0
