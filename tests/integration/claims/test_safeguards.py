"""Safeguards of order and ownership, each with the shortest history that needs it."""

from uuid import uuid4

import pytest

from relay.claims import queue
from relay.claims.regrouping import regroup, remove
from sinks.base import DELIVERED, Retry
from tests.harness.ordered import ordered  # noqa: F401


@pytest.fixture
def sink(ordered):  # noqa: F811
    return ordered(shards=1, backoff={"base": "1h", "max": "1h"})


def test_the_rest_of_a_claim_raises_no_watermark_over_a_part_that_was_given_back(sink):
    worker = sink.worker()
    sink.insert("a", "b")
    worker.shared.watermarks.advance(worker.database)
    claim = worker.claim(9)
    worker.release(regroup([(claim, {1})], uuid4()), unknown=False, reason=None)
    remove(claim, {1})
    worker.settle(claim, worker.decide(claim, [DELIVERED]))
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
