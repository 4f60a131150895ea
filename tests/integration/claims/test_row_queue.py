"""Which messages of an unordered sink one claim takes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field

import psycopg
import pytest

from relay.claims.row_queue import RowQueue
from relay.database.connection import Database
from tests.harness.ordered import OrderedSink, ordered_sink


@dataclass
class Rows:
    """A sink without order, and workers of it that end with the test."""

    sink: OrderedSink
    opened: list[RowQueue] = field(default_factory=list)

    def worker(self) -> RowQueue:
        self.opened.append(RowQueue(Database(self.sink.url), self.sink.settings, "a worker"))
        return self.opened[-1]

    def claimed(self, limit: int = 100) -> list[int]:
        """What a worker that has seen nothing before claims."""
        claim = self.worker().claim(limit)
        return claim.ids if claim else []


@pytest.fixture
def rows(relay_database_url: str) -> Iterator[Rows]:
    made = Rows(ordered_sink(relay_database_url, order="none", batch_bytes=10_000))
    yield made
    for worker in made.opened:
        worker.close()


def test_the_oldest_come_first_and_nothing_is_claimed_twice(rows: Rows) -> None:
    ids = rows.sink.insert(None, None, None, None)
    rows.sink.sql("update relay.outbox set deaths = null where id = %s", ids[0])  # it is the last in the heap now
    assert rows.claimed(2) == ids[:2]
    assert rows.claimed() == ids[2:]
    assert rows.claimed() == []


@pytest.mark.parametrize("change", ["paused_at = now(), paused_reason = 'test'", "resharding = true", "shards = 4"])
def test_a_sink_that_is_paused_or_ordered_or_resharded_is_not_claimed(rows: Rows, change: str) -> None:
    ids = rows.sink.insert(None)
    rows.sink.sql(f"update relay.sinks set {change}")
    assert rows.claimed() == []
    rows.sink.sql("update relay.sinks set paused_at = null, paused_reason = null, resharding = false, shards = 0")
    assert rows.claimed() == ids


def test_what_waits_for_its_time_is_not_claimed(rows: Rows) -> None:
    rows.sink.insert(None, run_at="2099-01-01")
    ready = rows.sink.insert(None)
    assert rows.claimed() == ready


def test_claims_of_other_sinks_hide_nothing(rows: Rows) -> None:
    ids = rows.sink.insert(None, None)
    worker = rows.worker()
    assert worker.claim(1)
    rows.sink.sql("update relay.claims set sink = 'other'")
    assert rows.claimed() == ids


def test_a_row_that_somebody_holds_is_passed_by(rows: Rows) -> None:
    ids = rows.sink.insert(None, None)
    with psycopg.connect(rows.sink.url) as holder:
        holder.execute("select from relay.outbox where id = %s for update", [ids[0]])
        assert rows.claimed() == ids[1:]


def test_a_claim_takes_as_many_bytes_as_fit_and_always_one_message(rows: Rows) -> None:
    small = rows.sink.insert(None, None, None, payload='"' + "x" * 3_990 + '"')
    large = rows.sink.insert(None, body=b"x" * 20_000, payload=None)
    assert [rows.claimed(), rows.claimed(), rows.claimed()] == [small[:2], small[2:], large]
    assert rows.sink.count("claims") == 3


@pytest.mark.parametrize(("deaths", "alone"), [(1, False), (2, True)])
def test_a_message_that_two_claims_died_with_is_taken_alone_and_without_its_data(
    rows: Rows, deaths: int, alone: bool
) -> None:
    before, suspect, behind = rows.sink.insert(None, None, None)
    rows.sink.sql("update relay.outbox set deaths = %s, attempts = 1 where id = %s", deaths, suspect)
    assert rows.claimed() == ([before] if alone else [before, suspect, behind])
    with closing(rows.worker()) as worker:
        claim = worker.claim(100)
        assert (claim.ids if claim else None) == ([suspect] if alone else None)
        if claim:
            assert claim.unread_bytes
            assert claim.messages[0].payload is None
            worker.read(claim, 1000)
            assert claim.messages[0].payload == b"{}"
    assert rows.claimed() == ([behind] if alone else [])
