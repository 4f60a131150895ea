"""A sink that the database has without order: relays serve it so, until `relay apply` converts it."""

import json
from contextlib import closing
from functools import partial

import pytest

from relay.admin import conversion
from relay.admin.apply import apply
from relay.claims.row_queue import RowQueue
from relay.config.load import load
from relay.database.connection import Database
from sinks.base import Reject, Retry
from tests.harness.facts import Facts
from tests.harness.ordered import ordered_sink
from tests.servers.base import wait_until

MISPLACED = "shard <> relay.shard_of(key, message_id, 4)"
KEYS = [f"key-{number}" for number in range(20)]


def test_relays_follow_the_database_and_the_check_reports_the_change(outbox, redis_url, redis_client):
    stream = {"type": "redis-stream", "url": redis_url}
    outbox.configure({"main": {**stream, "order": "none"}})
    outbox.configure({"main": stream}, applied=False)
    with outbox.relay():
        outbox.insert(5, key="a")
        outbox.wait_until_empty()
        check = outbox.run_relay("status", "--check")
        assert (check.returncode, check.stdout + check.stderr) == (3, Facts("main ... order ... relay apply"))

        assert outbox.run_relay("pause", "main", "--reason", "a test").returncode == 0
        for key in KEYS:
            outbox.insert(3, key=key)
        assert outbox.run_relay("apply").returncode == 0
        assert outbox.sql("select shards from relay.sinks") == [(64,)]
        assert outbox.count("shard <> relay.shard_of(key, message_id, 64)") == 0
        assert outbox.run_relay("resume", "main").returncode == 0
        outbox.wait_until_empty()
        wait_until(lambda: outbox.run_relay("status", "--check").returncode == 0)

        assert outbox.run_relay("reshard", "main", "0", "--yes").returncode == 0
        outbox.insert(5, key="a")
        outbox.wait_until_empty()
    assert redis_client.xlen("main") == 70


def test_an_apply_that_lacks_the_deciding_variable_changes_no_order(outbox, redis_url):
    stream = {"type": "redis-stream", "url": redis_url, "stream": "{kind}"}
    outbox.configure({"main": stream})
    sinks = json.dumps({"main": {**stream, "url": "${UNSET}"}})
    assert outbox.run_relay("apply", RELAY_SINKS=sinks).returncode == 0
    assert outbox.sql("select shards from relay.sinks") == [(64,)]


@pytest.fixture
def unordered(relay_database_url):
    sink = ordered_sink(relay_database_url, order="none")
    with closing(Database(relay_database_url)) as database:
        yield sink, RowQueue(database, sink.settings, "old worker")
    sink.close()


def convert(sink, on_notice=print):
    environment = {
        "RELAY_DATABASE_URL": sink.url,
        "RELAY_SINKS": json.dumps({"main": {"type": "memory", "order": "key", "shards": 4}}),
        "RELAY_ROUTES": json.dumps([{"kind": "*", "sink": "main"}]),
    }
    settings = load(None, environment)
    sink.settings = settings.sinks["main"]
    with closing(Database(sink.url)) as database:
        apply(database, settings, on_notice=on_notice)


def test_pending_retrying_scheduled_and_dead_messages_are_converted(unordered):
    sink, old_worker = unordered
    sink.insert(*KEYS)
    sink.round(old_worker, lambda _: Reject("never"))
    retrying = sink.insert(*KEYS)
    sink.round(old_worker, lambda _: Retry("not now", 60.0))
    scheduled = sink.insert(*KEYS, run_at="2999-01-01")
    pending = sink.insert(*KEYS, *KEYS)
    convert(sink)
    assert (sink.count("outbox", MISPLACED), sink.count("dead", MISPLACED), sink.count("dead")) == (0, 0, len(KEYS))

    later = sink.insert(*KEYS)
    worker = sink.worker()
    while sink.round(worker, limit=7) is not None:
        pass
    for number, key in enumerate(KEYS):
        assert sink.keys(key=key) == [pending[number], pending[number + len(KEYS)], later[number]]
    sink.drain(worker)
    assert sorted(message.id for message in sink.log) == retrying + scheduled + pending + later


def test_nothing_is_claimed_until_the_messages_have_moved(unordered, monkeypatch):
    sink, old_worker = unordered
    sink.insert(*KEYS)
    move = conversion._move
    claims = []

    def write_and_claim_first(*arguments, **keywords):
        sink.insert(*KEYS)
        claims.extend([sink.worker().claim(100), old_worker.claim(100)])
        move(*arguments, **keywords)

    monkeypatch.setattr(conversion, "_move", write_and_claim_first)
    convert(sink)
    assert claims == [None, None]


@pytest.mark.parametrize("is_delivered", [True, False])
def test_a_batch_that_is_being_sent_is_neither_repeated_nor_stranded(unordered, is_delivered):
    sink, old_worker = unordered
    ids = sink.insert(*KEYS)
    claim = old_worker.claim(10)
    convert(sink)
    worker = sink.worker()
    while sink.round(worker) is not None:
        pass
    assert {message.id for message in sink.log}.isdisjoint(claim.ids)
    send = partial(sink.send, old_worker, claim)
    old_worker.settle(claim, old_worker.decide(claim, send() if is_delivered else send(lambda _: Retry("not now"))))
    sink.drain(worker)
    assert sorted(message.id for message in sink.log) == ids


def test_an_interrupted_conversion_does_not_halt_the_sink(unordered, monkeypatch):
    sink, _ = unordered
    ids = sink.insert(*KEYS)
    notices = []

    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(conversion, "page_ranges", interrupt)
    with pytest.raises(KeyboardInterrupt):
        convert(sink, notices.append)
    assert notices == [Facts("relay reshard main 4")]
    sink.drain()
    assert sorted(message.id for message in sink.log) == ids
