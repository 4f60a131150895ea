"""A series of suspected poison messages leaves a worker time for other messages."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from relay.delivery import suspects as suspects_module
from tests.harness.clock import replace_time

TICK_S = 0.01


@pytest.mark.parametrize("ticks_per_suspect", [10, 40, 90])
def test_a_series_of_suspects_stops_claims_for_at_most_half_of_the_time(monkeypatch, ticks_per_suspect):
    clock, in_flight, is_stopped = Mock(return_value=0.0), [], []
    replace_time(monkeypatch, suspects_module, monotonic=clock)
    suspects = suspects_module.Suspects(in_flight)
    for token in range(100):
        in_flight[:] = [token]
        active = SimpleNamespace(claim=SimpleNamespace(token=token), received_at=clock(), is_scheduled=True)
        assert suspects.admit(active)
        for _ in range(ticks_per_suspect):
            clock.return_value += TICK_S
            is_stopped.append(suspects.stop_claims)
    assert 0 < is_stopped.count(True) <= is_stopped.count(False)
