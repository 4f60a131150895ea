"""A claim that lasts long delays only its own messages, and the later ones of their keys."""

import time

import pytest

from relay.claims import shard_queue
from relay.process.sleep import Sleep
from sinks.base import Retry
from tests.servers.base import wait_until

HANDLERS = """
import os, time

def run(message):
    if message.kind == "long":
        open("started", "w").close()
        while not os.path.exists("may_end"):
            time.sleep(0.02)
"""
WRITE = """
insert into relay.outbox (kind, payload, priority)
select 'short', '{}', (array['high', 'low'])[mod(n, 2) + 1] from generate_series(1, 600) as n
"""


@pytest.fixture
def sink(ordered, monkeypatch):
    monkeypatch.setattr(shard_queue, "NARROWED_INTERVAL_S", 0.0)
    monkeypatch.setattr(shard_queue, "STALLED_BATCH_S", 0.0)
    return ordered(shards=1)


def hold(worker):
    """Claim one message, and keep sending it."""
    claim = worker.claim(1)
    worker.in_flight[claim.token] = claim
    return claim


def test_a_long_job_delays_no_message_with_a_priority(outbox):
    (outbox.folder / "handlers.py").write_text(HANDLERS)
    outbox.configure({"main": {"type": "local", "handlers": {"*": "handlers:run"}, "concurrency": 4}})
    outbox.insert(kind="long")
    with outbox.relay():
        try:
            wait_until((outbox.folder / "started").exists)
            outbox.sql(WRITE)
            wait_until(lambda: outbox.count("kind = 'short'") == 0, timeout=60)
        finally:
            (outbox.folder / "may_end").touch()


@pytest.mark.parametrize("is_own", [True, False], ids=["own", "narrowed"])
def test_priorities_apply_in_a_busy_shard_except_to_its_running_key(sink, is_own):
    owner = sink.worker()
    sink.insert("running")
    claim = hold(owner)
    if not is_own:
        owner.narrow([claim])
    worker = owner if is_own else sink.worker()
    sink.insert("running", priority="urgent")
    low = sink.insert(None, "other", priority="low")
    urgent = sink.insert(None, "free", priority="urgent")
    assert sink.round(worker, limit=2) == urgent
    assert sink.round(worker) == low
    assert sink.round(worker) is None


def test_a_backlog_does_not_keep_a_worker_from_a_narrowed_claims_shard(ordered, monkeypatch):
    monkeypatch.setattr(shard_queue, "NARROWED_INTERVAL_S", 0.0)
    sink = ordered(shards=2)
    owner, worker = sink.worker(), sink.worker()
    sink.insert("running", sink="main", shard=0)
    owner.narrow([hold(owner)])
    behind = sink.insert(None, sink="main", shard=0)
    sink.insert(*[None] * 5, sink="main", shard=1)
    assert sink.round(worker, limit=1) == behind


def test_a_crashed_relays_claim_without_keys_reserves_no_shard(sink):
    worker = sink.worker()
    assert sink.round(worker) is None
    claimed = sink.insert(None)
    sink.worker().claim(1)
    later = sink.insert(None, "a")
    woken_at = time.monotonic()
    assert sink.round(worker) is None
    assert worker.until_recheck(woken_at) == 0
    assert worker.until_recheck(Sleep().woken_at) == 0  # A worker that nothing has woken yet.
    assert sink.round(worker) == later
    assert worker.until_recheck(woken_at) is None
    sink.expire_claims()
    sink.drain(worker)
    assert [message.id for message in sink.log] == later + claimed


@pytest.mark.parametrize("is_stuck", [False, True], ids=["sent", "about to be parked"])
def test_one_key_makes_a_claim_reserve_its_shard(sink, is_stuck):
    if is_stuck:
        sink.insert("a")
        sink.round(sink.worker(), lambda _: Retry("not now", 60.0))
    sink.insert(None, "a")
    assert len(sink.worker().claim(2).waiting) == is_stuck
    sink.insert("a")
    assert sink.worker().claim(9) is None
