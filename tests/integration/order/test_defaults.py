"""A key orders, although the configuration does not mention order."""

import json
from collections import defaultdict

import pytest

from tests.servers.base import wait_until

KEYS = 50
WRITE = """
insert into relay.outbox (kind, key, payload)
select 'made', (n %% %s)::text, to_json(n) from generate_series(1, %s) as n
"""
HANDLERS = """
import os
from sinks.local import Reject

def record(message):
    if message.kind == "paid" and not os.path.exists("repaired"):
        raise Reject("not yet")
    if message.kind == "tick":
        raise Reject("never")
    with open("seen", "a") as file:
        file.write(message.kind + "\\n")
"""


def assert_in_order(numbers, count):
    assert sorted(numbers) == list(range(1, count + 1))
    by_key = defaultdict(list)
    for number in numbers:
        by_key[number % KEYS].append(number)
    assert [key for key, found in by_key.items() if found != sorted(found)] == []


def send_with_two_relays(outbox, sink, count):
    outbox.configure({"main": {**sink, "workers": 2}})
    with outbox.relay(), outbox.relay():
        outbox.sql(WRITE, KEYS, count)
        outbox.wait_until_empty()


def test_two_relays_keep_each_key_in_order_in_a_stream(outbox, redis_url, redis_client):
    send_with_two_relays(outbox, {"type": "redis-stream", "url": redis_url}, 3000)
    assert_in_order([int(fields[b"payload"]) for _, fields in redis_client.xrange("main")], 3000)


def test_two_relays_keep_each_key_in_order_in_kafka(outbox, kafka):
    topic = kafka.new_topic(partitions=3)
    send_with_two_relays(outbox, {"type": "kafka", "topic": topic, "client": kafka.client}, 3000)
    assert_in_order([int(record.value) for record in kafka.read(topic)], 3000)


@pytest.fixture
def seen(outbox):
    """Configure a local sink, and return a function that lists the kinds that it has run."""
    (outbox.folder / "handlers.py").write_text(HANDLERS)
    file = outbox.folder / "seen"
    file.touch()
    outbox.configure({"main": {"type": "local", "handlers": {"*": "handlers:record"}}})
    return lambda: file.read_text().split()


def test_a_dead_message_blocks_its_key_until_it_is_requeued(outbox, seen):
    ids = [outbox.insert(kind=kind, key="42")[0] for kind in ("created", "paid", "refunded")]
    with outbox.relay():
        wait_until(lambda: outbox.count(table="dead") == 1)
        outbox.insert(kind="other", key="42")
        outbox.insert(kind="unrelated", key="43")
        wait_until(lambda: "unrelated" in seen())
        (outbox.folder / "repaired").touch()
        assert outbox.run_relay("dead", "requeue", str(ids[1]), "--yes").returncode == 0
        outbox.wait_until_empty()
    assert seen() == ["created", "unrelated", "paid", "refunded", "other"]


def test_an_expired_message_does_not_block_its_key(outbox, seen):
    outbox.insert(kind="expired", key="42", expires_at="2000-01-01")
    outbox.insert(kind="later", key="42")
    with outbox.relay():
        outbox.wait_until_empty()
    assert seen() == ["later"]


def test_a_dead_tick_does_not_stop_its_schedule(outbox, seen):
    schedule = {"cron": "* * * * * *", "kind": "tick", "payload": {}, "key": "report"}
    outbox.environment["RELAY_SCHEDULES"] = json.dumps({"report": schedule})
    assert outbox.run_relay("apply").returncode == 0
    with outbox.relay():
        wait_until(lambda: outbox.count(table="dead") >= 2)
    assert outbox.count(table="stuck_keys") == 0
