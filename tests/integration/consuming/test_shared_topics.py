"""Topics, streams and queues that other services write too."""

import json
import os
import time
from uuid import uuid4

import pytest

from tests.harness.consuming import Shop, new_broker
from tests.integration.consuming.members import Group, fetch, ours, produce, take
from tests.servers.base import wait_until

LEGACY = {"foreign_kind": "legacy.order"}
NUMBER = (42).to_bytes(8)


def contents(records):
    return [(one.message.key, one.message.payload, one.message.body, one.message.headers) for one in records]


def assert_stable_ids(source, records):
    """Assert that these records have different ids, and the same ones when they come again."""
    ids = [record.message.message_id for record in records]
    source.close()
    assert sorted(record.message.message_id for record in take(source, len(ids))) == sorted(set(ids))
    assert {(record.message.kind, record.problem) for record in records} == {("legacy.order", None)}


def test_kinds_skips_foreign_entries_quietly_but_not_a_broken_message(request, outbox, redis_client):
    shop = Shop(outbox, new_broker(request, "redis"), consume={"kinds": "order.*"})
    for entry in ({"payload": "{}"}, {"kind": "order.made", "total": 5}, {"message_id": "7", "payload": b"\xff"}):
        redis_client.xadd("orders", entry)
    for entry in (ours() | {"payload": "1", "created_at": "?"}, ours() | {"payload": '{"n": 0}'}):
        redis_client.xadd("orders", entry)
    drained = outbox.run_relay("run", "--drain")
    assert (drained.returncode, drained.stderr.count('"message_dead"'), shop.numbers("begun")) == (0, 1, [0])
    assert outbox.sql("select kind, body from relay.dead") == [("relay.unreadable", b"1")]


def test_a_foreign_job_with_binary_parts_is_retried_from_the_outbox_in_its_order(request, outbox, redis_client):
    shop = Shop(outbox, new_broker(request, "redis"), ordered=True, consume=LEGACY)
    for n in range(2):
        redis_client.xadd("orders", {"key": NUMBER, "kind": NUMBER, "payload": json.dumps({"n": n, "fails": 1 - n})})
    with outbox.relay():
        wait_until(lambda: len(shop.notes()) == 2 or outbox.count(table="dead"))
    assert (shop.numbers(), len({note["message_id"] for note in shop.notes("begun")})) == ([0, 1], 2)


def test_foreign_entries_of_redis(request, redis_client):
    redis_client.xadd("orders", {"payload": "[1]", "key": "k", "kind": "theirs", "trace": b"\xff"}, id="1500-0")
    for entry in (*2 * [{"payload": "text"}], {"order": "é", "key": "k", "photo": b"\xff"}):
        redis_client.xadd("orders", entry)
    redis_client.xadd("orders", {"payload": ""}, id=f"{2**63}-0")
    source = Group(request, new_broker(request, "redis").sink, consume=LEGACY).member()
    records = take(source, 5)
    assert contents(records) == [
        ("k", b"[1]", None, {"kind": "theirs", "trace": "base64:/w=="}),
        *2 * [(None, None, b"text", {})],
        ("k", '{"order": "é", "key": "k", "photo": "base64:/w=="}'.encode(), None, {}),
        (None, None, b"", {}),
    ]
    assert (records[0].message.created_us, records[4].message.created_us < 2**63) == (1_500_000, True)
    assert_stable_ids(source, records)


def test_foreign_records_of_kafka(request, kafka):
    sink = new_broker(request, "kafka", partitions=1).sink
    headers = {"message_id": NUMBER, "region": "eu", "none": None}
    equal = {"value": b"\0avro", "key": b"\xff", "timestamp": 1500}
    first = {"value": b'{"a": 1}', "key": NUMBER, "headers": headers}
    produce(kafka, sink["topic"], first, equal, equal, {"value": None, "key": "gone"})
    source = Group(request, sink, consume=LEGACY).member()
    records = take(source, 4)
    number = "base64:AAAAAAAAACo="
    assert contents(records) == [
        (number, b'{"a": 1}', None, {"message_id": number, "region": "eu", "none": ""}),
        *2 * [("base64:/w==", None, b"\0avro", {})],
        ("gone", None, b"", {"kafka.tombstone": True}),
    ]
    assert records[1].message.created_us == 1_500_000
    assert_stable_ids(source, records)
    assert all(record.is_foreign for record in take(Group(request, sink).member(), 4))


def test_foreign_messages_of_sqs(request, elasticmq):
    sink, before_us = new_broker(request, "sqs", ordered=True).sink, time.time_ns() // 1000
    attributes = {"headers": {"DataType": "String", "StringValue": "x"}}
    attributes["id"] = {"DataType": "Binary", "BinaryValue": b"\xff"}
    for _ in range(2):
        fifo = {"MessageGroupId": "k", "MessageDeduplicationId": uuid4().hex}
        elasticmq.boto().send_message(QueueUrl=sink["queue"], MessageBody="[1]", MessageAttributes=attributes, **fifo)
    source = Group(request, sink | {"group": "{key}"}, ordered=True, consume=LEGACY).member()
    records = take(source, 2)
    assert contents(records) == 2 * [("k", b"[1]", None, {"headers": "x", "id": "base64:/w=="})]
    assert records[0].message.created_us == pytest.approx(before_us, abs=3600e6)
    assert_stable_ids(source, records)


@pytest.mark.parametrize("broker", ["redis", *(pytest.param(one, marks=pytest.mark.long) for one in ("kafka", "sqs"))])
def test_a_fetch_is_bounded_by_bytes_also_of_records_that_come_again(request, broker):
    real, size, count = new_broker(request, broker, partitions=1), 100_000, 60
    values = [os.urandom(size // 2).hex().encode() for _ in range(count)]
    for value in values:
        real.write_foreign(value)
    source = Group(request, real.sink, batch_bytes=3 * size).member()
    for _ in range(2):
        fetches = []
        wait_until(lambda fetches=fetches: fetches.append(fetch(source, 1000)) or sum(map(len, fetches)) == count)
        # SQS tells no size before its first answer, which has up to ten messages.
        assert max(map(len, [one for one in fetches if one][broker == "sqs" :])) <= 3
        assert sorted(record.message.data for one in fetches for record in one) == sorted(values)
        source.close()
