"""What a delivery or a look may say about where reading starts: nothing that another worker has learnt since."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from unittest.mock import Mock

import pytest

from relay.basics.statements import statement
from relay.claims import watermarks as module
from relay.claims.watermarks import Snapshot, Watermarks
from tests.harness.clock import replace_time


def watermarks(after: tuple[int, ...], commit_horizon: int = 100) -> Watermarks:
    watermarks = Watermarks("orders", len(after))
    watermarks.snapshot = Snapshot(after, commit_horizon, 0, 7)
    return watermarks


def test_delivered_shards_move_on_up_to_the_id_that_nobody_writes_below() -> None:
    moved = watermarks((10, 10), commit_horizon=40)
    moved.acknowledge(moved.snapshot, {0: 30, 1: 50})
    assert moved.snapshot.after == (30, 40)


def test_what_was_read_before_all_was_forgotten_moves_nothing() -> None:
    """From 0, since a watermark that was moved back stays there for that reason alone."""
    forgotten = watermarks((0, 10))
    before = forgotten.snapshot
    forgotten.forget()
    forgotten.snapshot = forgotten.snapshot._replace(commit_horizon=100)
    forgotten.acknowledge(before, {0: 50})
    assert forgotten.snapshot.after == (0, 0)


def test_shard_that_was_moved_back_meanwhile_stays_there() -> None:
    """Something appeared below, which the reader did not see."""
    moved_back = watermarks((10, 10))
    before = moved_back.snapshot
    moved_back.snapshot = before._replace(after=(3, 10))
    moved_back.acknowledge(before, {0: 50, 1: 50})
    assert moved_back.snapshot.after == (3, 50)


def test_watermarks_never_move_back_by_a_delivery() -> None:
    late = watermarks((10, 60))
    late.acknowledge(late.snapshot, {0: 20, 1: 20})
    assert late.snapshot.after == (20, 60)


def test_a_shard_that_is_not_known_yet_is_passed_by() -> None:
    """The sink was resharded since, and this relay has not noticed."""
    fewer = watermarks((10, 10))
    fewer.acknowledge(fewer.snapshot, {1: 20, 2: 20})
    assert fewer.snapshot.after == (10, 20)


def test_another_server_makes_all_that_was_known_worthless() -> None:
    known = watermarks((10, 10))
    known.note_server(7)
    known.note_server(7)
    assert known.snapshot == Snapshot((10, 10), 100, 0, 7)
    known.note_server(8)
    assert known.snapshot == Snapshot((0, 0), 0, 1, 8)


@pytest.fixture(autouse=True)
def _one_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Watermarks, "follow", lambda *_: None)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Stands still until a test sets it."""
    clock = Mock(return_value=0.0)
    replace_time(monkeypatch, module, monotonic=clock)
    return clock


def server(last_id: int, writers: Sequence[str] = (), during_look: Callable[[], None] = lambda: None) -> Mock:
    """A database with one shard, in which no message can be seen."""

    def query(sql: str, params: dict[str, object] | None = None) -> list[tuple[object, ...]]:
        if sql == statement("claims/claims/last_id"):
            return [(last_id, 7)]
        if sql == statement("claims/claims/writers"):
            return [(writer, 1) for writer in writers]
        assert params
        during_look()
        return [(params["highest"],)]

    return Mock(query=query)


def test_a_look_that_began_before_all_was_forgotten_moves_nothing() -> None:
    forgotten = Watermarks("orders", 1)
    forgotten.advance(server(100, during_look=forgotten.forget))
    assert forgotten.snapshot[:2] == ((0,), 0)


def test_writers_of_the_former_server_say_nothing_of_the_next() -> None:
    """A prepared transaction has another name there, and may still commit an id below 100."""
    forgotten = Watermarks("orders", 1)
    forgotten.advance(server(100, writers=["3/17"]))
    forgotten.forget()
    forgotten.advance(server(100, writers=["-1/800"]))
    assert forgotten.snapshot[:2] == ((0,), 0)


def test_between_two_looks_only_the_commit_horizon_moves(clock: Mock) -> None:
    moved = Watermarks("orders", 1)
    moved.advance(server(100))
    moved.advance(server(150))
    assert moved.snapshot[:2] == ((100,), 100), "it is too early to ask"
    clock.return_value = 0.5
    moved.advance(server(200))
    assert moved.snapshot[:2] == ((100,), 200)


def test_after_a_look_at_everything_the_next_is_not_due_at_once(clock: Mock) -> None:
    moved, looked = Watermarks("orders", 1), Mock()
    for now in (1000.0, 1000.5):
        clock.return_value = now
        moved.advance(server(100, during_look=looked))
    looked.assert_called_once()
