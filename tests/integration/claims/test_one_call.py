"""The usual batch takes one call, which settles it and makes the next claim, in one transaction."""

from uuid import uuid4

import pytest

from relay.claims.claim import LostClaim
from relay.errors import DatabaseUnavailable
from sinks.base import DELIVERED, Retry
from tests.harness.functions import rewrite


def settle(worker, claim, *outcomes, limit=2):
    """Settle with a next claim, and return that."""
    settlement = worker.queue.decide(claim, outcomes or [DELIVERED] * len(claim.messages))
    if worker.queue.is_one_call(claim, settlement):
        return worker.queue.settle_and_claim(claim, settlement, limit, uuid4())
    return worker.queue.settle(claim, settlement)


@pytest.mark.parametrize("history", [None, "1 day"])
def test_each_batch_is_one_statement(worker, monkeypatch, history):
    worker.sink.sql("update relay.sinks set history = %s", history)
    monkeypatch.setattr("relay.claims.shard_share.ShardShare.recount", lambda _: None)  # It runs once per second.
    worker.insert(*range(1, 10))
    claim, batches, statements = settle(worker, worker.claim(2)), [], []
    connection = worker.database.connection()
    execute = connection.execute
    monkeypatch.setattr(connection, "execute", lambda *args, **kw: statements.append(args) or execute(*args, **kw))
    while claim:
        batches.append(claim.ids)
        assert worker.sink.sql("select token, ids from relay.claims") == [(claim.token, claim.ids)]
        claim = settle(worker, claim)
    assert batches == [[3, 4], [5, 6], [7, 8], [9]]
    assert len(statements) == len(batches)
    assert worker.sink.is_empty()
    kept = worker.sink.sql("select unnest(ids) from relay.history_batches order by 1")
    assert kept == ([(number,) for number in range(1, 10)] if history else [])


def test_a_failure_is_settled_in_steps_and_claims_nothing(worker):
    worker.insert(1, 2, 3)
    assert settle(worker, worker.claim(2), DELIVERED, Retry("no")) is None
    assert worker.sink.count("claims") == 0


def test_a_lost_claim_writes_nothing_and_claims_nothing(worker):
    worker.insert(1, 2, 3)
    claim = worker.claim(2)
    worker.sink.expire_claims()
    worker.sink.upkeep()
    with pytest.raises(LostClaim):
        settle(worker, claim)
    assert worker.sink.count("claims") == 0
    worker.queue.shared.start_hint.go_back(1)
    assert worker.claim().ids == [1, 2, 3]


def test_a_lost_claim_does_not_end_the_claim_that_has_its_messages_now(worker):
    worker.insert(1, 2)
    lost = worker.claim(2)
    worker.sink.expire_claims()
    worker.sink.upkeep()
    worker.queue.shared.start_hint.go_back(1)
    successor = worker.claim(2)
    with pytest.raises(LostClaim):
        settle(worker, lost)
    assert worker.sink.sql("select token, ids from relay.claims") == [(successor.token, [1, 2])]
    assert worker.rows() == [(1,), (2,)]


def test_a_next_claim_that_fails_undoes_the_settle_which_is_then_made_alone(worker):
    worker.insert(1, 2, 3)
    claim = worker.claim(2)
    name = "take_shards" if worker.sink.settings.ordered else "take_rows"
    rewrite(worker.sink.url, name, ("  return next v_last;", "  raise serialization_failure;"))
    with pytest.raises(DatabaseUnavailable):
        settle(worker, claim)
    assert worker.sink.sql("select token from relay.claims") == [(claim.token,)]
    assert settle(worker, claim) is None
    assert (worker.rows(), worker.sink.count("claims"), claim.is_settle_inferred) == ([(3,)], 0, False)


def test_a_call_whose_response_was_lost_counts_as_settled(worker, monkeypatch):
    worker.insert(1, 2, 3)
    claim, query = settle(worker, worker.claim(1), limit=1), worker.database.query

    def unanswered(*args):
        query(*args)
        raise DatabaseUnavailable("the connection was lost")

    with monkeypatch.context() as patch:
        patch.setattr(worker.database, "query", unanswered)
        with pytest.raises(DatabaseUnavailable):
            settle(worker, claim)
    assert settle(worker, claim) is None
    assert claim.is_settle_inferred
    assert worker.rows() == [(3,)]
    assert worker.sink.sql("select ids from relay.claims") == [([3],)], "the worker abandons it by its token"


def test_times_keep_their_digits_whatever_the_session_prints(worker):
    worker.database.connection().execute("set extra_float_digits = -15")
    worker.insert(1, 2, 3)
    claim = settle(worker, worker.claim(2))
    ((server, claimed_at),) = worker.sink.sql(
        "select date_part('epoch', pg_postmaster_start_time()), date_part('epoch', claimed_at) from relay.claims"
    )
    assert claim.claimed_us == pytest.approx(claimed_at * 1e6, abs=1)
    assert list(worker.queue.shared.last_settles) == [server]


def test_an_empty_claim_leaves_a_server_that_has_become_read_only(worker):
    worker.database.run("set default_transaction_read_only = on")
    with pytest.raises(DatabaseUnavailable, match="25006"):
        worker.queue.claim(1)
    assert not worker.database.is_open
