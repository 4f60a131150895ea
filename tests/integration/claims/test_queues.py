"""What a queue takes, in what follows what it found before: the same without order and with it."""

from __future__ import annotations

from contextlib import closing
from unittest.mock import Mock

import pytest

from relay.claims import large_messages
from relay.claims.outages.parking import unpark_due_destinations
from relay.claims.row_queue import RowQueue
from relay.claims.shard_queue import ShardQueue
from relay.database.connection import Database
from relay.errors import DatabaseTooSlow, DatabaseUnavailable, RelayError
from sinks.base import ARRIVED, DELIVERED, Defer, Reject, Retry
from tests.harness.ordered import OrderedSink, ordered_sink
from tests.integration.claims.conftest import Worker


def fail(worker: Worker) -> None:
    worker.database.failures = 1
    with pytest.raises(DatabaseUnavailable):
        worker.queue.claim(100)


def test_after_a_claim_that_failed_one_is_taken_alone_and_then_twice_as_many_each_time(worker: Worker) -> None:
    """One of the messages may be why it failed: its data is read once its claim stands."""
    ids = worker.insert(*range(1, 11))
    fail(worker)
    claims = []
    for _ in range(3):
        claims.append(worker.claim())
        worker.settle(claims[-1], *[DELIVERED] * len(claims[-1].messages))
    assert [claim.ids for claim in claims] == [list(ids[:1]), list(ids[1:3]), list(ids[3:7])]
    assert [claim.unread_bytes is not None for claim in claims] == [True, False, False]


def test_where_nothing_is_left_a_failure_is_forgotten(worker: Worker) -> None:
    fail(worker)
    assert worker.queue.claim(100) is None
    ids = worker.insert(1, 2, 3)
    worker.queue.abandon(worker.claim(1).token)  # so that all is looked at
    assert worker.claim().ids == list(ids)


def test_a_message_whose_key_is_too_long_is_given_up_unread(worker: Worker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_messages, "MAX_KEY_BYTES", 3)
    worker.insert(1)
    fail(worker)
    claim = worker.claim()
    worker.queue.read(claim, 1000)
    assert "its key is too long" in claim.unsent[1]
    assert claim.rows[0].payload is None


def test_a_read_that_fails_on_this_side_gives_nothing_up(worker: Worker, monkeypatch: pytest.MonkeyPatch) -> None:
    worker.insert(1)
    fail(worker)
    claim = worker.claim()
    monkeypatch.setattr(worker.database, "query", Mock(side_effect=RelayError("out of memory for query result")))
    with pytest.raises(DatabaseTooSlow):
        worker.queue.read(claim, 1000)
    assert claim.unsent == {}


def test_a_claim_names_the_probes_in_it(worker: Worker) -> None:
    ids = worker.insert(1, 2, 3)
    worker.sink.sql("update relay.outbox set destination = 'there', due_at = created_at where id = 2")
    claim = worker.claim()
    assert claim.ids == list(ids)
    assert [row.destination for row in claim.rows] == [None, "there", None]


def test_outcomes_are_decided_by_what_is_known_of_destinations(worker: Worker) -> None:
    """What a sink's workers share: its only destination is the sink itself."""
    worker.insert(1)
    worker.queue.shared.destinations.sole = "there"
    settlement = worker.queue.decide(worker.claim(), [Defer("down", "there")])
    assert settlement.unavailable == "there: down"


def test_a_row_queue_goes_on_after_what_it_found_and_back_to_what_it_gave_back(relay_database_url, monkeypatch):
    """With an old snapshot somewhere, a look from the beginning wades through all that was delivered since."""
    # Or the next full scan is due after a time that depends on the machine's speed.
    monkeypatch.setattr("relay.claims.start_hint.FULL_SCAN_SHARE", 1e-12)
    sink = ordered_sink(relay_database_url, order="none")
    queue = RowQueue(Database(sink.url), sink.settings, "a worker")
    hint = queue.shared.start_hint
    ids = sink.insert(*"abcdef")
    hint.succeeded(hint.start(), None, 1.0)  # the first looks everywhere
    first, second = queue.claim(2), queue.claim(2)
    assert first
    assert second
    assert (first.ids, second.ids) == (ids[:2], ids[2:4])
    assert hint.start().after == ids[3]
    queue.settle(second, queue.decide(second, [DELIVERED, Retry("held", counted=False)]))
    assert hint.start().after == ids[3] - 1
    queue.release(first, unknown=False, reason=None)
    assert hint.start().after == ids[0] - 1
    again = queue.claim(6)
    assert again
    assert again.ids == [*ids[:2], *ids[4:]]
    queue.abandon(again.token)
    assert hint.start().after == 0
    queue.close()


class Ordered:
    """A worker of one shard."""

    def __init__(self, url: str, **keys: object) -> None:
        self.sink: OrderedSink = ordered_sink(url, shards=1, **keys)
        self.worker: ShardQueue = self.sink.worker()

    @property
    def watermark(self) -> int:
        return self.worker.shared.watermarks.snapshot.after[0]


def test_a_delivery_moves_the_watermark_up_to_the_last_of_what_was_all_delivered(relay_database_url: str) -> None:
    """Else what stays ready would lie behind it, and be found a minute later only."""
    here = Ordered(relay_database_url)
    first, second = here.sink.insert(None, "b")
    claim = here.worker.claim(10)
    assert claim
    here.worker.settle(claim, here.worker.decide(claim, [Defer("down"), DELIVERED]))
    assert here.watermark < first
    assert here.sink.round(here.worker) == [first]
    assert first <= here.watermark <= second
    here.sink.close()


def test_what_stays_ready_behind_a_message_that_was_given_up_is_found(relay_database_url: str) -> None:
    here = Ordered(relay_database_url, max_attempts=1)
    first, second, other = here.sink.insert("a", "a", "b")
    here.sink.sql("update relay.outbox set attempts = 1, deaths = 1 where id = %s", first)
    claim = here.worker.claim(10)
    assert claim
    assert (claim.ids, set(claim.unsent)) == ([first, other], {first})
    # A sink that can ask its broker finds that it had arrived.
    here.worker.settle(claim, here.worker.decide(claim, [ARRIVED, DELIVERED]))
    assert here.watermark < second
    assert here.sink.round(here.worker) == [second]
    here.sink.close()


@pytest.mark.parametrize("fate", ["delivered", "dead"])
def test_a_large_message_of_a_stuck_key_has_its_turn(relay_database_url: str, fate: str) -> None:
    """It is known by the time that it is read only that its key is stuck, and that it may be sent."""
    here = Ordered(relay_database_url, after_dead="skip", batch_bytes=10_000, backoff={"base": "1h", "max": "1h"})
    (first,) = here.sink.insert("a", payload='"' + "x" * 50_000 + '"')
    (second,) = here.sink.insert("a")
    assert here.sink.round(here.worker, lambda _: Retry("no")) == [first]
    assert here.sink.round(here.worker) == []
    here.sink.pass_time()
    here.sink.upkeep()
    assert here.sink.round(here.worker, lambda _: DELIVERED if fate == "delivered" else Reject("bad")) == [first]
    assert here.sink.round(here.worker) == [second]
    assert here.sink.is_empty()
    here.sink.close()


def test_a_large_message_of_a_stuck_key_that_is_gone_leaves_an_empty_claim(relay_database_url: str) -> None:
    here = Ordered(relay_database_url, batch_bytes=10_000, backoff={"base": "1h", "max": "1h"})
    (first,) = here.sink.insert("a")
    here.sink.round(here.worker, lambda _: Retry("no"))
    (large,) = here.sink.insert("a", payload='"' + "x" * 50_000 + '"')
    claim = here.worker.claim(10)
    assert claim
    assert claim.ids == [large]
    here.sink.sql("delete from relay.outbox where id = %s", large)
    here.worker.read(claim, 1_000_000)
    assert (claim.messages, claim.waiting) == ([], [])
    here.worker.settle(claim, here.worker.decide(claim, []))
    here.sink.drain(here.worker)
    assert here.sink.keys(key="a") == [first]
    here.sink.close()


def test_a_probe_has_the_oldest_and_the_newest_key_and_every_second_time_others(relay_database_url: str) -> None:
    """Else keys for which the destination is never available could keep all others waiting."""
    here = Ordered(relay_database_url)
    ids = here.sink.insert(*"abcdefghijklmnop")
    here.sink.round(here.worker, lambda _: Defer("down", "there"))
    with closing(Database(relay_database_url)) as database:
        for size in (2, 10):
            here.sink.sql("update relay.destinations set retry_at = now()")
            assert size - 2 <= unpark_due_destinations(database, 1) <= size
            assert {ids[0], ids[-1]} <= {*(here.sink.round(here.worker, lambda _: Defer("down", "there")) or ())}
            assert len(here.sink.round(here.worker, lambda _: Defer("down", "there")) or ()) == 1, "one more goes alone"
            assert here.sink.round(here.worker) is None
    here.sink.close()
