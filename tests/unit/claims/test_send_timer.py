"""The size of batches by the time of their sends, on a driven clock."""

from types import SimpleNamespace

import pytest

from relay.claims import batch_size
from relay.claims.batch_size import SEND_S, UNSENT, SendTimer
from sinks.base import DELIVERED, Defer
from tests.harness.clock import replace_time


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=1.0)
    replace_time(monkeypatch, batch_size, monotonic=lambda: clock.now)
    return clock


def limits(timer, clock, seconds_of, sends):
    """The limit after each of so many full batches."""
    found = []
    for _ in range(sends):
        timer.start()
        clock.now += seconds_of(timer.limit)
        timer.end([DELIVERED] * timer.limit)
        found.append(timer.limit)
    return found


def test_batches_shrink_while_that_shortens_sends_and_grow_again(clock):
    timer = SendTimer(1000, lambda: False)
    assert all(50 <= limit <= 100 * SEND_S for limit in limits(timer, clock, lambda size: size / 100, 20))
    assert limits(timer, clock, lambda size: 0.01, 5)[-1] == 1000


def test_batches_stay_large_if_every_send_is_slow(clock):
    assert limits(SendTimer(1000, lambda: False), clock, lambda size: 5.0, 20)[5:] == [1000] * 15


def test_a_send_is_cut_from_the_sinks_first_check_on(clock):
    timer = SendTimer(500, lambda: False)
    timer.start()
    clock.now += 60
    assert not timer.must_stop()
    clock.now += SEND_S + 0.1
    assert timer.must_stop()
    missing = Defer("missing", "topic")
    assert timer.end([DELIVERED, missing, Defer("not sent")]) == [DELIVERED, missing, UNSENT]
    assert timer.limit == 2


def test_a_cut_send_in_which_nothing_started_is_an_outage_and_long_jobs_shrink_nothing(clock):
    timer = SendTimer(500, lambda: False)
    for outcomes in ([Defer("down")] * 2, [DELIVERED] * 2):
        timer.start()
        timer.must_stop()
        clock.now += 60
        assert timer.must_stop()
        assert (timer.end(outcomes), timer.limit) == (outcomes, 500)


@pytest.mark.parametrize("waiting", [1, 2, 15, 5000])
@pytest.mark.parametrize("queues", [2, 3, 20])
@pytest.mark.parametrize("slow_s", [2.1, 3.0, 8.0])
def test_a_sink_with_one_slow_destination_keeps_up(clock, waiting, queues, slow_s):
    timer, sent, rate = SendTimer(500, lambda: False), 0, 15
    while clock.now < 600:
        size = min(timer.limit, max(1, waiting + int(rate * (clock.now - 1)) - sent))
        timer.start()
        clock.now += slow_s if any(number % queues == 0 for number in range(sent, sent + size)) else 1 / rate
        timer.end([DELIVERED] * size, has_backlog=2 * size > timer.limit)
        sent += size
    assert waiting + rate * (clock.now - 1) - sent <= 2 * rate * slow_s
