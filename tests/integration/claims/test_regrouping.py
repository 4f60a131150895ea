"""A settle of parts of several claims is fenced like any other."""

from uuid import uuid4

import pytest

from relay.claims.claim import LostClaim
from relay.claims.regrouping import regroup
from relay.process.worker import new_queue
from sinks.base import DELIVERED, Retry


@pytest.fixture
def claims(worker):
    worker.insert(1, 2, 3, 4, 5)
    for _ in range(2):
        claim = worker.claim(2)
        worker.queue.in_flight[claim.token] = claim
    return list(worker.queue.in_flight.values())


def claimed(worker):
    return [ids for (ids,) in worker.sink.sql("select ids from relay.claims order by ids")]


def test_the_rest_stays_claimed_and_a_repeated_settle_writes_nothing(worker, claims):
    ended = regroup([(claims[0], {2}), (claims[1], {3, 4})], uuid4())
    for _ in range(2):
        worker.settle(ended, DELIVERED, Retry("no"), DELIVERED)
        assert (claimed(worker), worker.rows("id, attempts")) == ([[1]], [(1, 0), (3, 1), (5, 0)])
        worker.sink.sql("update relay.outbox set run_at = null")


def test_nothing_is_written_if_one_of_the_claims_is_gone(worker, claims):
    worker.sink.sql("delete from relay.claims where token = %s", claims[1].token)
    with pytest.raises(LostClaim):
        worker.settle(regroup([(claims[0], {2}), (claims[1], {3})], uuid4()), DELIVERED, DELIVERED)
    assert (claimed(worker), len(worker.rows())) == ([[1, 2]], 5)


def test_one_call_settles_parts_and_claims_more(worker, claims, monkeypatch):
    ended = regroup([(claims[0], {2}), (claims[1], {3, 4})], uuid4())
    monkeypatch.setattr(worker.queue.database, "transaction", None)
    following = worker.queue.settle_and_claim(ended, worker.queue.decide(ended, [DELIVERED] * 3), 9, uuid4())
    assert (following.ids, claimed(worker), worker.rows("id")) == ([5], [[1], [5]], [(1,), (5,)])


def test_that_call_changes_nothing_if_one_of_the_claims_is_gone(worker, claims):
    worker.sink.sql("delete from relay.claims where token = %s", claims[1].token)
    ended = regroup([(claims[0], {2}), (claims[1], {3})], uuid4())
    with pytest.raises(LostClaim):
        worker.queue.settle_and_claim(ended, worker.queue.decide(ended, [DELIVERED] * 2), 9, uuid4())
    assert (claimed(worker), len(worker.rows())) == ([[1, 2]], 5)


def test_another_worker_gets_neither_the_rest_nor_its_shard(worker, claims):
    worker.settle(regroup([(claims[0], {2}), (claims[1], {3, 4})], uuid4()), *[DELIVERED] * 3)
    other = new_queue(worker.database, worker.sink.settings, "a worker").claim(10)
    assert (other and other.ids) == (None if claims[0].ordered else [5])
