"""In an ordered sink, a transaction that changes a message without a key delays no other message."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from relay.admin import reshard
from relay.claims import queue, watermarks
from relay.database.connection import Database
from tests.harness.functions import rewrite
from tests.servers.base import wait_until


@pytest.fixture
def sink(ordered, monkeypatch):
    monkeypatch.setattr(queue, "UPKEEP_MESSAGES", 0)
    monkeypatch.setattr(watermarks, "ADVANCE_INTERVAL_S", 0.0)
    monkeypatch.setattr(watermarks, "MAX_TIME_SHARE", 1e9)
    return ordered(shards=1)


@pytest.mark.parametrize("change", ["relay.cancel('d')", "relay.reschedule('d', '2999-01-01')"])
@pytest.mark.parametrize("is_committed", [True, False])
def test_a_change_holds_only_its_own_message(sink, change, is_committed):
    worker = sink.worker()
    sink.insert(None)
    changed = sink.insert(None, dedupe_key="d")
    others = sink.insert(None, "a")
    sink.round(worker, limit=1)
    with sink.transaction() as conn:
        assert conn.execute(f"select {change}").fetchone() == (True,)
        assert sink.round(worker) == others
        if not is_committed:
            conn.rollback()
    assert sink.round(worker) == (None if is_committed else changed)


def test_priorities_apply_behind_a_message_that_is_being_cancelled(sink):
    sink.insert(None, priority="low")
    sink.insert(None, priority="urgent", dedupe_key="d")
    urgent = sink.insert(None, priority="urgent")
    with sink.transaction() as conn:
        conn.execute("select relay.cancel('d')")
        assert sink.round(sink.worker(), limit=1) == urgent


def test_a_message_with_a_key_is_not_overtaken_while_it_is_being_cancelled(sink):
    ids = sink.insert("a", dedupe_key="d") + sink.insert("a")
    with sink.transaction() as conn:
        conn.execute("select relay.cancel('d')")
        assert sink.round(sink.worker()) is None
        conn.rollback()
    assert sink.round(sink.worker()) == ids


def test_a_replacement_keeps_its_place_in_a_backlog(sink):
    sink.insert(None, dedupe_key="d", on_duplicate="replace", kind="old")
    sink.insert(None, kind="other")
    sink.insert(None, dedupe_key="d", on_duplicate="replace", kind="new")
    sink.drain()
    assert [message.kind for message in sink.log] == ["new", "other"]


def test_replacements_do_not_keep_a_reshard_from_ending(sink):
    def replace_all():
        for number in range(10):
            sink.insert(None, dedupe_key=str(number), on_duplicate="replace")

    replace_all()
    with closing(Database(sink.url)) as database:
        reshard.begin(database, "main", 16, on_notice=print)
        list(reshard.move(database, "main"))
        replace_all()
        assert reshard.finish(database, "main", 16)
    sink.drain()
    assert len(sink.log) == 10


def test_a_message_that_is_locked_in_the_middle_of_a_claim_is_not_forgotten(sink):
    rewrite(
        sink.url, "may_claim", ("  v_is_ordered := ", "  perform pg_advisory_xact_lock_shared(1); v_is_ordered := ")
    )
    worker = sink.worker()
    locked = sink.insert(None, dedupe_key="d")
    sink.insert(None, dedupe_key="d", on_duplicate="debounce", run_at="2999-01-01", max_wait="1 day")
    later = sink.insert(None)
    worker.shared.watermarks.advance(worker.database)
    assert worker.shared.watermarks.snapshot.commit_horizon >= later[0]
    waiting = "select pid from pg_stat_activity where wait_event = 'advisory' and datname = current_database()"
    with ThreadPoolExecutor(1) as pool, sink.transaction() as writer:
        with sink.transaction() as pause:
            pause.execute("select pg_advisory_xact_lock(1)")
            batch = pool.submit(sink.round, worker)
            wait_until(lambda: sink.sql(waiting))
            writer.execute("select from relay.outbox where id = any(%s) for update", [locked])
        assert batch.result() == later
    assert sink.round(worker) == locked
