"""The evidence that refusals depend on the message."""

import time

import pytest

from relay.claims.outages.refusals import QUIET_S, STRIKES, Refusals
from tests.harness.clock import replace_clock


def probe(refusals, scope, *accepted, is_search=False, after_s=1.0):
    refusals.record_probe(scope, accepted, claimed_at=time.monotonic() + after_s, is_search=is_search)


@pytest.mark.parametrize("scope", [None, "orders"])
def test_probes_whose_first_message_is_passed_over_make_refusals_selective(scope, monkeypatch):
    refusals = Refusals()
    for _ in range(STRIKES):
        assert not refusals.selective
        probe(refusals, scope, False, False)
        probe(refusals, scope, False, True)
    assert refusals.selective == {scope}
    later = time.monotonic() + QUIET_S + 1
    replace_clock(monkeypatch, lambda: later)
    assert not refusals.selective


@pytest.mark.parametrize("scope", [None, "orders"])
@pytest.mark.parametrize("at_once", [True, False])
def test_an_acceptance_after_a_refused_probe_counts_only_without_a_pause(scope, at_once):
    refusals = Refusals()
    for _ in range(STRIKES):
        probe(refusals, scope, False, False)
        probe(refusals, scope, True, is_search=at_once, after_s=-60 if at_once else 1)
    assert bool(refusals.selective) == at_once


def test_a_broker_that_throttles_takes_the_first_message_now_and_then():
    refusals = Refusals()
    for _ in range(10):
        probe(refusals, None, False, True)
        probe(refusals, None, True, False)
    assert not refusals.selective
