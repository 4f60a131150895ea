from relay.runtime import timers
from relay.runtime.timers import Interval
from tests.harness.clock import replace_time


def test_an_interval_fires_at_once_and_then_once_a_period(monkeypatch):
    now = 100.0
    replace_time(monkeypatch, timers, monotonic=lambda: now)
    timer = Interval(10.0)
    assert [timer.fire(), timer.fire(), timer.remaining] == [True, False, 10.0]
    now = 110.0
    assert [timer.is_due(), timer.fire(), timer.is_due()] == [True, True, False]
    timer.restart(0)
    assert (timer.is_due(), timer.remaining) == (True, 0.0)
