"""How a relay watches each sink, and which workers a notification wakes."""

from unittest.mock import Mock, patch

import pytest

from relay.process import watches
from relay.process.sleep import Sleep, WatchMode
from relay.process.watches import Activity, Watches


def worker(asleep=True):
    made = Mock(sleep=Sleep(), worked_s=0.0, engine=Mock(claimed=0))
    made.sleep.is_asleep = asleep
    return made


def watched(**workers):
    made = Watches(lambda: workers, lambda name: name in {*workers, "elsewhere"})
    made.update(can_listen=True)
    return made


@pytest.mark.parametrize(
    ("claims", "worked_s", "is_busy"), [(200, 0.2, True), (30, 0.9, True), (30, 0.1, False), (2, 1.0, False)]
)
def test_many_claims_or_few_pauses_make_a_sink_busy(claims, worked_s, is_busy):
    with patch.object(watches, "time", Mock(monotonic=Mock(return_value=0.0))) as time:
        measured, workers = Activity(), [Mock(worked_s=worked_s, engine=Mock(claimed=claims))]
        for now, expected in [(0.5, False), (1.0, is_busy), (1.5, is_busy), (2.0, False)]:
            time.monotonic.return_value = now
            assert measured.is_busy(workers) is expected, now


@pytest.mark.parametrize(
    ("payloads", "sinks"),
    [
        (["a"], {"a"}),
        (["a,b", "elsewhere"], {"a", "b"}),
        (["elsewhere", "unrouted"], set()),
        ([], set()),
        ([""], {"a", "b", "c"}),
        (["by hand"], {"a", "b", "c"}),
    ],
)
def test_a_notification_is_for_the_sinks_that_it_names(payloads, sinks):
    assert watched(a=[worker()], b=[worker()], c=[worker()]).named_by(payloads) == sinks


def test_one_sleeping_worker_is_woken_and_each_that_is_at_work():
    workers, other = [worker(False), worker(), worker(), worker(False)], worker()
    watched(a=workers, b=[other]).wake({"a"})
    assert [one.wake.called for one in (*workers, other)] == [True, True, False, True, False]


def test_a_relay_stops_listening_when_it_stands_by_for_all_its_sinks():
    relay = watched(a=[worker()], b=[worker()])
    for covered, wants in ((["a"], True), (["a", "b"], False), (["b"], True)):
        relay.polled(0.0, {}, covered)
        found = relay.update(can_listen=True)
        assert {sink for sink, watch in found.items() if watch == WatchMode.STANDS_BY} == set(covered)
        assert relay.wants_notifications is wants
        assert relay.named_by(["a,b"]) == {"a", "b"}.difference(covered)
    assert set(relay.update(can_listen=False).values()) == {WatchMode.POLLS}
