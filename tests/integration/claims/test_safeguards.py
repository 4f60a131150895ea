"""Safeguards of order and ownership, each with the shortest history that needs it."""

from uuid import uuid4

import pytest

from relay.claims import queue
from relay.claims.batch_size import UNSENT
from relay.claims.priority.overtaking import Overtaking
from relay.claims.regrouping import regroup, remove
from sinks.base import DELIVERED, Retry
from sinks.contract.declared import Rewrite
from tests.harness.ordered import ordered  # noqa: F401


@pytest.fixture
def sink(ordered):  # noqa: F811
    return ordered(shards=1, backoff={"base": "1h", "max": "1h"})


def worker_after(sink, *keys):
    """A worker whose watermarks may rise over new messages with these keys."""
    sink.insert(*keys)
    worker = sink.worker()
    worker.shared.watermarks.advance(worker.database)
    return worker


def deliver(worker, claim):
    worker.settle(claim, worker.decide(claim, [DELIVERED] * len(claim.messages)))


def test_the_rest_of_a_claim_raises_no_watermark_over_a_part_that_was_given_back(sink):
    worker = worker_after(sink, "a", "b")
    claim = worker.claim(9)
    worker.release(regroup([(claim, {1})], uuid4()), unknown=False, reason=None)
    remove(claim, {1})
    deliver(worker, claim)
    sink.insert("a")
    assert sink.round(worker) == [1, 3]


def test_a_key_stays_stuck_although_the_bounds_have_passed_its_transaction(sink, monkeypatch):
    monkeypatch.setattr(queue, "UPKEEP_MESSAGES", 1)
    worker = sink.worker()
    sink.insert("stuck")
    sink.round(worker, lambda _: Retry("no"))
    for _ in range(4):
        assert sink.insert("other") == sink.round(worker)
    sink.insert("stuck")
    assert sink.round(worker) == []


def test_no_watermark_passes_a_message_that_its_send_has_left_out(sink):
    worker = worker_after(sink, "a", "b")
    sink.round(worker, lambda message: UNSENT if message.key == "a" else DELIVERED)
    sink.insert("a")
    assert sink.round(worker) == [1, 3]


def test_no_watermark_passes_a_message_that_was_skipped_because_its_key_was_running(sink):
    worker = worker_after(sink, "a", "a", "b")
    running = worker.claim(1)
    worker.in_flight[running.token] = running
    assert sink.round(worker) == [3]
    deliver(worker, worker.in_flight.pop(running.token))
    sink.insert("a")
    assert sink.round(worker) == [2, 4]


def test_a_narrowed_claim_keeps_its_shard_if_the_key_of_its_message_is_unknown(sink):
    owner, other = worker_after(sink, "a", "a"), sink.worker()
    owner.narrow([owner.claim(1)])
    sink.sql("delete from relay.outbox where id = 1")
    other.refresh_narrowed_claims()
    assert other.claim(9) is None


def test_an_urgent_message_waits_if_its_key_is_let_go_between_the_choice_and_the_claim(sink, monkeypatch):
    sink.round(worker_after(sink, "a"), lambda _: Retry("no"))
    sink.insert("a", priority="urgent")
    sink.insert("b", "c")
    read_keys = Overtaking._read_keys

    def read_and_let_go(*arguments):
        found = read_keys(*arguments)
        sink.sql("update relay.outbox set run_at = null where id = 1; delete from relay.stuck_keys")
        return found

    with monkeypatch.context() as patch:
        patch.setattr(Overtaking, "_read_keys", read_and_let_go)
        assert sink.round(sink.worker(), limit=1) == []
    assert sink.count(where="id = 1 and run_at is null")
    sink.drain()
    assert sink.keys(key="a") == [1, 2]


def test_a_message_whose_rewrite_has_to_wait_stays_ahead_of_its_key(sink):
    worker = worker_after(sink, "a")
    with sink.transaction() as writer:
        sink.insert("b", on=writer, dedupe_key="taken")
        sink.round(worker, lambda _: Rewrite(options={"dedupe_key": "taken"}))
        writer.rollback()
    sink.insert("a")
    assert sink.round(worker) == [1, 3]


def test_a_stuck_key_goes_on_when_its_retry_is_settled_as_part_of_a_claim(sink):
    worker = worker_after(sink, "a", "a")
    sink.round(worker, lambda _: Retry("no"))
    sink.pass_time()
    sink.upkeep()
    deliver(worker, regroup([(worker.claim(9), {1})], uuid4()))
    assert sink.round(worker) == [2]


def test_a_part_of_a_claim_keeps_the_shard_of_the_messages_that_it_has_to_park(sink):
    worker = worker_after(sink, "a")
    sink.round(worker, lambda _: Retry("no"))
    sink.insert("a")
    worker.store_regrouped(regroup([(worker.claim(9), set())], uuid4()))
    assert sink.worker().claim(9) is None
