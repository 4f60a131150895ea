"""The circuit of a sink, step by step; time passes by moving the probe, not the clock.

In the same way could go: two workers that probe at once, a worker that keeps the probe for itself when it is gone, a
limit that stays after the sink works, a throttled sink that is run over again and again.
"""

from __future__ import annotations

import time

import pytest

from relay.claims.outages.circuit import MAX_LOGS_PER_MINUTE, PROBE_MESSAGES, Circuit
from tests.harness.clock import replace_clock

FULL = 1000
NOW = 1000.0


@pytest.fixture
def still(monkeypatch: pytest.MonkeyPatch) -> None:
    """The clock stands at `NOW`."""
    replace_clock(monkeypatch, lambda: NOW)


def let_probe(circuit: Circuit) -> None:
    """The time of the next probe has come."""
    circuit._probe_at = 0.0


def ramp(circuit: Circuit, rounds: int) -> list[int]:
    """What may be claimed after each success."""
    limits = []
    for _ in range(rounds):
        circuit.worked(FULL)
        limits.append(circuit.allowance("one", FULL))
    return limits


def test_a_closed_circuit_allows_all() -> None:
    circuit = Circuit()
    assert circuit.reason is None
    assert circuit.allowance("one", FULL) == FULL
    assert not circuit.worked(FULL)
    assert circuit.allowance("two", FULL) == FULL


def test_an_open_one_allows_nothing_until_a_probe_is_due() -> None:
    circuit = Circuit()
    assert circuit.failed("it is down")
    assert not circuit.failed("it is still down"), "no news"
    assert circuit.reason == "it is still down"
    circuit._probe_at = time.monotonic() + 100
    assert circuit.allowance("one", FULL) == 0
    let_probe(circuit)
    assert circuit.allowance("one", FULL) == PROBE_MESSAGES


def test_one_at_a_time_probes_with_few_messages() -> None:
    circuit = Circuit()
    circuit.failed("it is down")
    let_probe(circuit)
    assert circuit.allowance("one", 3) == 3
    assert circuit.allowance("two", 3) == 0
    assert circuit.allowance("one", FULL) == PROBE_MESSAGES, "who probes may ask again"
    circuit.failed("it is down")
    let_probe(circuit)
    assert circuit.allowance("two", FULL) == PROBE_MESSAGES, "the next probe is anybody's"


@pytest.mark.usefixtures("still")
def test_probes_become_rarer_up_to_a_limit() -> None:
    circuit, waits = Circuit(), []
    for _ in range(8):
        circuit.failed("it is down")
        waits.append(circuit._probe_at - NOW)
    # 0.25, 0.5, 1, 2, 4 s, with jitter down to the half.
    for wait, longest in zip(waits, (0.25, 0.5, 1.0, 2.0, 4.0, 4.0, 4.0, 4.0), strict=True):
        assert longest / 2 <= wait <= longest


def test_what_may_be_claimed_doubles_with_each_success() -> None:
    circuit = Circuit()
    circuit.failed("it is down")
    let_probe(circuit)
    circuit.allowance("two", FULL)
    assert circuit.worked(FULL), "that is news"
    assert circuit.reason is None
    assert circuit.allowance("one", FULL) == 2 * PROBE_MESSAGES
    assert not circuit.worked(FULL)
    assert circuit.allowance("one", 7) == 7
    assert ramp(circuit, 6) == [80, 160, 320, 640, FULL, FULL]
    assert circuit._limit is None, "it is closed"


@pytest.mark.usefixtures("still")
def test_a_new_outage_begins_with_short_waits_and_a_probe() -> None:
    circuit = Circuit()
    for _ in range(8):
        circuit.failed("it is down")
    ramp(circuit, 3)
    assert circuit.failed("it is down again")
    assert circuit._probe_at - NOW <= 0.25
    let_probe(circuit)
    assert circuit.allowance("one", FULL) == PROBE_MESSAGES
    assert ramp(circuit, 2) == [20, 40]


@pytest.mark.usefixtures("still")
def test_a_throttled_sink_is_led_up_to_half_of_what_it_took_and_then_slowly_on() -> None:
    circuit = Circuit()
    for _ in range(8):
        circuit.failed("it is down")
    circuit.failed("too many requests", delivered=100)
    assert circuit._probe_at - NOW <= 0.25, "it answers, so it is asked again soon"
    assert ramp(circuit, 6) == [20, 40, 50, 60, 70, 80]
    for _ in range(200):
        circuit.worked(FULL)
    assert circuit.allowance("one", FULL) == FULL
    circuit.failed("it is down")
    assert ramp(circuit, 6) == [20, 40, 80, 160, 320, 640], "that it was throttled is long ago"


@pytest.mark.parametrize(("delivered", "probe", "claims"), [(1, 2, [4, 8, 10, 20]), (20, 10, [20, 30, 40, 50])])
def test_a_probe_has_at_most_twice_what_a_throttled_sink_took(delivered: int, probe: int, claims: list[int]) -> None:
    circuit = Circuit()
    circuit.failed("too many requests", delivered=delivered)
    circuit.failed("too many requests")
    let_probe(circuit)
    assert circuit.allowance("one", FULL) == probe
    assert ramp(circuit, 4) == claims


def test_a_circuit_that_flaps_is_news_only_a_few_times_and_an_outage_that_stays_is_announced_later() -> None:
    circuit = Circuit()
    news = [(circuit.failed("too many requests"), circuit.worked(FULL)) for _ in range(MAX_LOGS_PER_MINUTE + 5)]
    assert news == [(True, True)] * MAX_LOGS_PER_MINUTE + [(False, False)] * 5
    assert not circuit.failed("it is down")
    circuit._log_quota._period.restart(0)
    assert circuit.failed("it is down")


def test_it_says_how_long_to_wait_within_bounds() -> None:
    circuit = Circuit()
    assert circuit.wait() == 0.05
    circuit._probe_at = time.monotonic() + 100
    assert circuit.wait() == 1.0


def test_who_cannot_settle_is_known_until_he_can() -> None:
    circuit = Circuit()
    assert not circuit.note_unsettled("one", None)
    assert circuit.note_unsettled("one", "no right")
    assert not circuit.note_unsettled("one", "still no right")
    assert circuit.note_unsettled("two", "a lock")
    assert circuit.unsettled == {"one": "still no right", "two": "a lock"}
    assert circuit.unsettled_reason == "claims cannot be settled: still no right"
    assert circuit.note_unsettled("one", None)
    assert circuit.unsettled == {"two": "a lock"}
