"""A long writer does not hold the watermarks back, and its messages keep their place."""

import time

import psycopg
import pytest

from relay.claims import queue, watermarks
from relay.claims.priority.overtaking import Overtaking
from relay.claims.queue import SharedState


@pytest.fixture(autouse=True)
def _passes_writers_at_once(monkeypatch):
    monkeypatch.setattr(queue, "UPKEEP_MESSAGES", 0)
    monkeypatch.setattr(watermarks, "ADVANCE_INTERVAL_S", 0.0)
    monkeypatch.setattr(watermarks, "SCAN_INTERVAL_S", 0.0)
    monkeypatch.setattr(watermarks, "MAX_TIME_SHARE", 1e9)
    monkeypatch.setattr(watermarks, "LONG_WRITER_S", 0.0)


@pytest.fixture
def sink(ordered):
    return ordered(shards=1)


def pass_writers(sink, worker, shared):
    """Deliver other messages until the watermark is above every open writer's message."""
    (first_id,) = sink.insert(None)
    for _ in range(10):
        sink.round(worker)
        sink.insert(None)
    sink.round(worker)
    assert shared.watermarks.snapshot.after[0] > first_id


def next_batch(sink, worker):
    """The first claim after a passed writer's commit is void, and the worker repeats it without a pause."""
    woken_at = time.monotonic()
    assert sink.round(worker) is None
    assert worker.until_recheck(woken_at) == 0
    return sink.round(worker)


@pytest.mark.parametrize("in_savepoint", [False, True])
def test_a_late_commit_is_not_overtaken_by_its_key(sink, in_savepoint):
    shared = SharedState(sink.settings)
    worker = sink.worker(shared)
    with sink.transaction() as writer:
        if in_savepoint:
            writer.execute("savepoint nested")
        early = sink.insert("a", on=writer)
        pass_writers(sink, worker, shared)
    late = sink.insert("a")
    assert next_batch(sink, worker) == early + late
    assert sink.is_empty()


@pytest.mark.parametrize("first", [0, 1])
def test_two_long_writers_may_commit_in_either_order(sink, first):
    shared = SharedState(sink.settings)
    worker = sink.worker(shared)
    with psycopg.connect(sink.url) as older, psycopg.connect(sink.url) as newer:
        writers = []
        for key, writer in (("a", older), ("b", newer)):
            writers.append((key, writer, sink.insert(key, on=writer)))
            pass_writers(sink, worker, shared)
        for key, writer, early in (writers[first], writers[1 - first]):
            writer.commit()
            late = sink.insert(key)
            assert next_batch(sink, worker) == early + late
            pass_writers(sink, worker, shared)
    assert sink.is_empty()


def test_what_a_passed_writer_adds_later_is_found_too(sink):
    shared = SharedState(sink.settings)
    worker = sink.worker(shared)
    with sink.transaction() as writer:
        early = sink.insert("a", on=writer)
        pass_writers(sink, worker, shared)
        early += sink.insert("a", on=writer)
        pass_writers(sink, worker, shared)
    assert next_batch(sink, worker) == early


def test_a_choice_by_priority_is_void_if_another_worker_notices_the_commit_first(sink, monkeypatch):
    shared = SharedState(sink.settings)
    worker, other = sink.worker(shared), sink.worker(shared)
    read_keys = Overtaking._read_keys
    confirm = shared.watermarks.confirm_passed_writers

    def read_and_notice(*arguments):
        chains = read_keys(*arguments)
        confirm(other.database.query, shared.watermarks.snapshot)
        return chains

    with sink.transaction() as writer:
        early = sink.insert("a", on=writer)
        pass_writers(sink, worker, shared)
    late = sink.insert("a", priority="urgent")
    sink.insert(None, priority="low")
    worker._chooser.enable()
    monkeypatch.setattr(shared.watermarks, "advance", lambda _: None)
    monkeypatch.setattr(Overtaking, "_read_keys", read_and_notice)
    sink.drain(worker)
    assert sink.keys(key="a") == early + late
