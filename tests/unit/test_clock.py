"""A test changes the time for chosen modules, never for the other threads of its process."""

import re
import time
from pathlib import Path

import pytest

from relay import timers
from tests.harness.clock import replace_clock

TESTS = Path(__file__).parents[1]
CHANGE_OF_TIME = re.compile(r"""(setattr|patch|patch\.object)\(\s*["']?(\w+\.)*time(, *["']|\.\w+["'])""")


def test_no_test_changes_the_module_time():
    paths = sorted(set(TESTS.rglob("*.py")) - {Path(__file__)})
    assert len(paths) > 100
    found = [str(path.relative_to(TESTS)) for path in paths if CHANGE_OF_TIME.search(path.read_text())]
    assert not found, "Use tests.harness.clock"


@pytest.mark.parametrize(
    ("source", "is_change"),
    [
        ('monkeypatch.setattr(time, "monotonic", clock)', True),
        ('monkeypatch.setattr(timers.time, "monotonic", clock)', True),
        ('monkeypatch.setattr("relay.history.replay.time.sleep", stop)', True),
        ('with patch("time.sleep"):', True),
        ('monkeypatch.setattr(timers, "time", clock)', False),
        ('monkeypatch.setattr("relay.timers.time", clock)', False),
    ],
)
def test_what_counts_as_a_change(source, is_change):
    assert bool(CHANGE_OF_TIME.search(source)) is is_change


def test_only_the_product_sees_a_replaced_clock(monkeypatch):
    replace_clock(monkeypatch, lambda: -1.0)
    assert timers.time.monotonic() == -1.0 != time.monotonic()
