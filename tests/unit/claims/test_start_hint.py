"""Where claims of single rows start, with several workers who share the hint."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from relay.claims import start_hint
from relay.claims.batch_size import BatchSizer
from relay.claims.start_hint import StartHint
from tests.harness.clock import replace_time


def hinted() -> StartHint:
    """A scan that has looked is_full and found ids up to 100; the next looks use the hint."""
    scan = StartHint()
    scan.succeeded(scan.start(), 100, 0.0)
    scan._full_scan_at = float("inf")
    return scan


def test_a_worker_starts_behind_what_another_one_claimed() -> None:
    scan = hinted()
    one, other = scan.start(), scan.start()
    scan.succeeded(one, 200, 0.0)
    scan.succeeded(other, 300, 0.0)
    assert scan.start().after == 300
    scan.succeeded(scan.start(), 250, 0.0)  # late: it passed by what is behind the hint already
    assert scan.start().after == 300


def test_what_came_back_meanwhile_is_not_passed_by() -> None:
    scan = hinted()
    look = scan.start()
    scan.go_back(50)
    scan.succeeded(look, 200, 0.0)
    assert scan.start().after == 49


def test_where_nothing_is_left_the_hint_is_the_last_id_found() -> None:
    scan = hinted()
    scan.succeeded(scan.start(), 200, 0.0)
    scan.go_back(50)
    scan.succeeded(scan.start(), None, 0.0)
    assert scan.start().after == 200


def test_one_worker_at_a_time_looks_everywhere() -> None:
    scan = StartHint()
    first, second = scan.start(), scan.start()
    assert first.is_full
    assert not second.is_full
    scan.failed(first)
    assert scan.start().is_full


def test_a_look_everywhere_that_found_old_ids_is_followed() -> None:
    scan = hinted()
    scan._full_scan_at = 0.0
    is_full, hint = scan.start(), scan.start()
    assert (is_full.after, hint.after) == (0, 100)
    scan.succeeded(is_full, 20, 0.0)
    scan.succeeded(hint, 200, 0.0)
    assert scan._after_id == 20


@pytest.mark.parametrize(("took", "pause"), [(0.125, 2.375), (25.0, 5.0)], ids=["a scan", "a wait for a lock"])
def test_the_next_full_scan_waits_nineteen_times_as_long_but_only_for_seconds(monkeypatch, took, pause) -> None:
    clock = SimpleNamespace(now=0.0)
    replace_time(monkeypatch, start_hint, monotonic=lambda: clock.now)
    scan = StartHint()
    look = scan.start()
    clock.now = took
    scan.succeeded(look, 100, took)
    clock.now = took + pause - 0.01
    assert scan.start().after == 100
    clock.now = took + pause
    assert scan.start().after == 0


def test_a_look_everywhere_that_found_nothing_leaves_the_hint() -> None:
    scan = hinted()
    scan._full_scan_at = 0.0
    scan.succeeded(scan.start(), None, 0.0)
    assert scan._after_id == 100


def test_what_came_back_is_found_wherever_the_hint_was() -> None:
    scan = hinted()
    scan.go_back(200)
    assert scan.start().after == 100
    scan.go_back(100)
    assert scan.start().after == 99


def test_claims_are_cut_only_while_bytes_decide() -> None:
    sizer = BatchSizer(100, 1000)
    assert (sizer.limit, sizer.without_data) == (100, False)
    sizer.took(10, 501)
    assert sizer.limit == 20
    sizer.took(0, 0)
    assert sizer.limit == 20
    sizer.took(20, 500)
    assert sizer.limit == 100
    sizer.took(60, 900)
    assert sizer.limit == 100


def test_after_a_failure_one_is_taken_alone_and_then_twice_as_many_each_time() -> None:
    sizer = BatchSizer(8, 1000)
    sizer.failed()
    limits = []
    for _ in range(4):
        limits.append((sizer.limit, sizer.without_data))
        sizer.took(1, 1)
    assert limits == [(1, True), (2, False), (4, False), (8, False)]
    sizer.failed()
    sizer.took(0, 0)  # nothing is left that could be the cause
    assert (sizer.limit, sizer.without_data) == (8, False)


def test_while_it_is_careful_bytes_decide_too() -> None:
    sizer = BatchSizer(100, 1000)
    sizer.failed()
    for _ in range(3):
        sizer.took(1, 900)
    assert sizer.limit == 2


def test_news_of_a_message_is_followed_by_a_full_scan(monkeypatch) -> None:
    """The message may have a lower id than one that was claimed already."""
    clock = SimpleNamespace(now=10.0)
    replace_time(monkeypatch, start_hint, monotonic=lambda: clock.now)
    scan = StartHint()
    scan.succeeded(scan.start(), 100, 0.125)
    assert scan.until_full_scan(since=9.0) is None
    clock.now = 12.0
    assert scan.until_full_scan(since=11.0) == 0.375
