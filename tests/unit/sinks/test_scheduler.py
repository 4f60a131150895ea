"""The scheduler and its failure classifier, with a sink whose calls the test ends by hand."""

import math
import random
import sys
import time
from collections import Counter, defaultdict
from contextvars import Context

import pytest

from sinks.base import DELIVERED, NEVER, Defer, Reject, Retry
from sinks.contract.concurrency import AmbiguousFailure, Capacity, Origin
from sinks.runtime.scheduling import failure_classifier
from sinks.runtime.scheduling.failure_classifier import FAILURES_IN_A_ROW, FailureClassifier
from sinks.runtime.scheduling.jobs import CANCELLED
from sinks.testing import message
from tests.harness.clock import replace_clock
from tests.harness.manual_sinks import ByHand, Stoppable

DOWN = Defer("502", "a")
DOUBT = AmbiguousFailure("502", outage=DOWN)


def some(count):
    return [message(number, kind="a") for number in range(count)]


@pytest.fixture
def skip(monkeypatch):
    """A clock that stands still, and the function that moves it."""
    now = [time.monotonic()]
    replace_clock(monkeypatch, lambda: now[0], sys.modules[__name__])
    return lambda seconds: now.__setitem__(0, now[0] + seconds)


@pytest.mark.parametrize("seed", range(60))
def test_each_job_ends_once_within_the_limits_and_in_the_order_of_its_lane(seed):
    chance, mode = random.Random(seed), ("unordered", "ordered", "groups")[seed % 3]
    capacity = Capacity(5, 3, chance.choice([1, 4]), reserved=1, has_contention=True, keeps_order=mode == "groups")
    sink, origins, ended, started, added = ByHand(capacity, ordered=mode == "ordered", most=40), [], [], [], 0
    while added < 300 or len(ended) < added:
        if added < 300 and chance.random() < 0.2:
            # A source fetches no key again that is still in an ordered sink's scheduler.
            keys = [f"{len(origins) if mode == 'ordered' else ''} {key}" for key in range(4)]
            count = min(chance.randint(1, 30), sink.scheduler.space(sink.feed))
            origins.append(
                sink.add([message(added + n, kind=chance.choice("abc"), key=chance.choice(keys)) for n in range(count)])
            )
            added += count
        elif sink.running and chance.random() < 0.9:
            at = chance.randrange(len(sink.running))
            name = sink.running[at].destination
            failures = [
                Retry("no"),
                Reject("no"),
                Defer("down", name),
                AmbiguousFailure("502", outage=Defer("502", name)),
            ]
            started += sink.end(DELIVERED if chance.random() < 0.9 else chance.choice(failures), at).messages
        else:
            if origins and chance.random() < 0.1:
                chance.choice(origins).start_by = 0.0
            ended += sink.scheduler.collect(sink.feed, early=chance.random() < 0.5)
        assert len(sink.running) <= 5
        assert max(Counter(call.destination for call in sink.running).values(), default=0) <= 3
    assert sorted(job.message.id for job in ended) == list(range(added))
    assert sorted(one.id for one in started) == sorted(job.message.id for job in ended if job.outcome is not None)
    assert (
        sink.scheduler.space(sink.feed),
        sink.scheduler.oldest_call(sink.feed),
        {one.unstarted for one in origins},
    ) == (40, None, {0})
    lanes = defaultdict(list)
    for one in started if mode != "unordered" else ():
        lanes[one.key if mode == "ordered" else (one.kind, one.key)].append(one.id)
    assert all(lane == sorted(lane) for lane in lanes.values())
    stopped = set()
    for job in sorted(ended, key=lambda job: job.message.id) if mode == "ordered" else ():
        assert job.outcome is None or job.message.key not in stopped
        stopped |= set() if job.outcome == DELIVERED else {job.message.key}


def test_calls_that_end_within_their_start_do_not_nest():
    sink = ByHand(Capacity(1, 1), most=5000)
    sink.start = lambda call: call.end([Reject("no")])
    sink.add(some(5000))
    assert sink.outcomes() == [Reject("no")] * 5000


@pytest.mark.parametrize(("seconds", "room"), [(0.001, 32), (5.0, 16)])
def test_only_quick_jobs_are_fetched_ahead(skip, seconds, room):
    sink = ByHand(Capacity(16, 16))
    sink.add(some(16))
    assert sink.scheduler.fetch_capacity(sink.feed) == 0
    skip(seconds)
    while sink.running:
        sink.end()
    assert (sink.scheduler.fetch_capacity(sink.feed), sink.scheduler.fetch_capacity(sink.feed, ahead_s=0)) == (room, 16)


def test_a_backlog_needs_one_collection_for_each_half_of_the_jobs_that_are_fetched_ahead(skip):
    sink, collections = ByHand(Capacity(4, 4), most=100), []
    sink.add(some(100))
    for _ in range(2000):
        skip(0.001)
        sink.end()
        if not sink.scheduler.until_due(sink.feed):
            collections.append(len(sink.scheduler.collect(sink.feed)))
            room = sink.scheduler.fetch_capacity(sink.feed, top_up=True)
            skip(0.001)
            sink.end()  # While the owner fetches.
            sink.add(some(room))
    assert min(collections[5:]) >= 45


def test_the_rest_of_a_backlog_needs_few_collections(skip):
    sink, collections = ByHand(Capacity(4, 4)), 0
    sink.add(some(500))
    while sink.running:
        skip(0.0002)
        sink.end()
        if not sink.scheduler.until_due(sink.feed):
            collections += bool(sink.scheduler.collect(sink.feed))
            sink.scheduler.fetch_capacity(sink.feed, top_up=True)
    assert collections <= 8


def test_a_delivery_is_collected_although_many_jobs_wait(skip):
    sink = ByHand(Capacity(1, 1))
    sink.add(some(100))
    sink.end()
    skip(0.05)
    assert len(sink.scheduler.collect(sink.feed)) == 1


def test_a_failure_waits_for_the_calls_beside_it(skip):
    sink = ByHand(Capacity(2, 2))
    sink.add(some(4))
    sink.end(DOUBT)
    assert (sink.outcomes(), len(sink.running)) == ([], 1)
    sink.end()
    assert (sink.outcomes(), len(sink.running)) == ([DELIVERED, Retry("502", counted=False)], 2)


def test_a_failure_does_not_wait_long_for_a_call_that_hangs(skip):
    sink = ByHand(Capacity(2, 2))
    sink.add(some(2))
    sink.end(DOUBT)
    skip(sink.scheduler.until_due(sink.feed))
    assert sink.outcomes() == [DOWN]


def test_failures_in_a_row_are_an_outage_however_recent_the_last_delivery_is(skip):
    sink = ByHand(Capacity(1, 1))
    sink.add(some(10))
    sink.end()
    while sink.running:
        sink.end(DOUBT)
    retries = [Retry("502", counted=False)] * (FAILURES_IN_A_ROW - 1)
    assert sink.outcomes() == [DELIVERED, *retries, DOWN, *[None] * (9 - FAILURES_IN_A_ROW)]


def test_the_delay_of_a_retry_counts_from_the_first_failure_that_was_no_outage(skip):
    one = FailureClassifier()
    assert one.outcome(DOUBT, 1, "a", time.monotonic()) == DOWN
    delays = []
    for seconds in (500, 100, 400, 3600):
        skip(seconds)
        delays.append(one.outcome(AmbiguousFailure("500"), 1, "a", time.monotonic()).after)
    assert delays == pytest.approx([0, 10, 50, 0])


def test_retries_slow_down_although_too_many_messages_fail_to_remember_them(skip, monkeypatch):
    monkeypatch.setattr(failure_classifier, "REMEMBERED", 10)
    one = FailureClassifier()
    for _ in range(2):
        delays = [one.outcome(AmbiguousFailure("500"), number, "a", time.monotonic()).after for number in range(30)]
        skip(100)
    assert delays == pytest.approx([10] * 30)


@pytest.mark.parametrize("result", [DELIVERED, Reject("cancelled by an operator"), Retry("its cleanup has failed")])
def test_a_cancelled_call_keeps_its_lane_until_it_ends_and_is_no_failure(skip, result):
    sink, other = Stoppable(Capacity(2, 2), ordered=True), ByHand(Capacity(2, 2))
    sink.add([message(1, key="k"), message(2, key="k")])
    other.add(some(1))
    skip(2)
    sink.add([message(3, key="younger")])
    assert sink.scheduler.can_cancel
    assert not other.scheduler.can_cancel
    (call,) = sink.scheduler.old_calls(time.monotonic() - 1)
    sink.scheduler.cancel(call)
    assert (sink.stopped, len(sink.running), sink.outcomes()) == (call, 2, [])
    sink.end(result)
    job = next(job for job in sink.scheduler.collect(sink.feed, early=True) if job.message.id == 1)
    assert (job.outcome, job.cause) == ((DELIVERED, None) if result is DELIVERED else (None, CANCELLED))


def test_two_feeds_share_the_slots_and_take_turns_while_all_are_in_use(skip):
    sink, woken = ByHand(Capacity(2, 2), most=2), []
    feeds = {"outbox": sink.feed, "broker": sink.scheduler.new_feed(lambda: woken.append(True))}
    started = []
    for _ in range(10):
        for name, feed in feeds.items():
            sink.scheduler.collect(feed, early=True)
            sink.add([message(0, kind="a", key=name)] * sink.scheduler.fetch_capacity(feed, ahead_s=0), feed)
            sink.scheduler.until_due(feed)
        assert len(sink.running) == 2
        started.append(sink.end().messages[0].key)
    assert started == ["outbox", "outbox", *["broker", "outbox"] * 4]
    assert woken


def test_a_feed_without_room_is_told_when_the_other_leaves_a_slot_free(skip):
    sink, woken = ByHand(Capacity(2, 2)), []
    other = sink.scheduler.new_feed(lambda: woken.append(True))
    sink.add(some(1))
    sink.add(some(1), other)
    assert (sink.scheduler.fetch_capacity(other), sink.scheduler.until_due(other)) == (0, math.inf)
    sink.end()
    assert (woken, sink.scheduler.fetch_capacity(other, ahead_s=0)) == ([True], 1)


def test_an_owner_that_is_busy_does_not_stop_the_other_feed(skip):
    sink = ByHand(Capacity(1, 1))
    other = sink.scheduler.new_feed(lambda: None)
    sink.add(some(2)).start_by = time.monotonic() + 1
    skip(2)
    sink.end()
    sink.scheduler.collect(other)
    sink.add(some(1), other)
    assert (len(sink.running), sink.outcomes()) == (1, [DELIVERED, None])


@pytest.mark.parametrize("ends_first", [False, True])
def test_a_job_that_is_transferred_is_collected_by_its_new_feed_alone(ends_first):
    sink = ByHand(Capacity(1, 1), ordered=True)
    other, origin = sink.scheduler.new_feed(lambda: None), Origin(0, None, NEVER, Context(), math.inf)
    sink.add([message(number, kind="a", key="k") for number in range(3)])
    ((call, job),) = sink.scheduler.old_calls(math.inf).items()
    sink.scheduler.withdraw(sink.feed)
    if ends_first:
        sink.end()
    sink.scheduler.transfer(job, call, other, origin, message(7))
    if not ends_first:
        sink.end()
    assert [(one.message.id, one.outcome) for one in sink.scheduler.collect(other, early=True)] == [(7, DELIVERED)]
    assert (sink.outcomes(), sink.running, call.origin) == ([None, None], [], origin)


def test_a_later_claim_does_not_overtake_the_overdue_rest_of_a_fifo_group():
    sink = ByHand(Capacity(5, 3, has_contention=True, keeps_order=True))
    group = [message(number, kind="a", key="group") for number in range(3)]
    earlier_claim = sink.add(group[:2])
    sink.add(group[2:])
    earlier_claim.start_by = 0.0
    given_back = sink.scheduler.collect(sink.feed)
    sink.end()
    assert sink.running == []
    assert [job.message.id for job in given_back] == [1, 2]
