"""The times of a shutdown, and the failures that its signal explains."""

import math
import signal
import threading
from itertools import product
from subprocess import CalledProcessError

import pytest

from relay.process.stop_plan import plan_stop
from sinks.runtime.hosting import stop_signal
from sinks.runtime.hosting.stop_signal import StopSignal
from tests.harness.clock import ENDLESS_S


@pytest.mark.parametrize(
    ("grace", "timeout", "cleanup", "expected"),
    [
        (None, None, 0, (9, 9, 9, 9, 9.5)),
        (None, None, 5, (3, 8, 8, 9, 9.5)),
        (None, None, 1, (7, 8, 8, 9, 9.5)),
        (None, None, 30, (3, 33, 33, 34, 34.5)),
        (None, 30, 5, (23, 28, 28, 29, 29.5)),
        (None, 10, 30, (0, 8, 8, 9, 9.5)),
        (20, None, 5, (20, 20, 26, math.inf, math.inf)),
        (20, 35, 5, (20, 20, 29, 34, 34.5)),
        (4, 19, 5, (4, 4, 13, 18, 18.5)),
        (60, 30, 5, (23, 28, 28, 29, 29.5)),
    ],
)
def test_plan(grace, timeout, cleanup, expected):
    assert plan_stop(grace, timeout, cleanup) == expected


def test_the_steps_are_in_order_and_within_any_timeout():
    for grace, timeout, cleanup in product((None, 0, 1, 100), (0, 0.1, 2, 10, 90), (0, 0.1, 5, 100)):
        times = [0, *plan_stop(grace, timeout, cleanup), timeout]
        assert times == sorted(times)


def test_a_signal_explains_only_the_failures_that_follow_it_soon():
    received = StopSignal()
    assert not received.explains(OSError())
    received.note()
    assert received.explains(OSError())
    received.received_at -= stop_signal.AFTERMATH_S + 1
    assert not received.explains(OSError())


@pytest.mark.parametrize("code", [-signal.SIGTERM, 128 + signal.SIGINT])
def test_a_program_may_get_the_signal_before_the_relay(monkeypatch, code):
    received, error = StopSignal(), CalledProcessError(code, "convert")
    monkeypatch.setattr(stop_signal, "DELAY_S", 0.02)
    assert not received.explains(error)
    monkeypatch.setattr(stop_signal, "DELAY_S", ENDLESS_S)
    assert not received.explains(CalledProcessError(1, "convert"))
    threading.Timer(0.05, received.note).start()
    assert received.explains(error)
