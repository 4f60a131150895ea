"""With default settings, a consumer gets what the application wrote, in a form that it can read."""

import os

from tests.servers.base import wait_until

TEXTS = ["<order id='42'>zoë</order>", "A-1001", "1001", "a,b\r\n1,2\r\n", " padded\t"]


def test_each_broker_gets_what_was_written(outbox, kafka, elasticmq, receiver):
    usual, roomy = kafka.new_topic(), kafka.new_topic(max_message_bytes=8_000_000)
    queue = elasticmq.new_queue()
    outbox.configure(
        {
            "topics": {"type": "kafka", "client": kafka.client},
            "queue": {"type": "sqs", "queue": queue, "client": elasticmq.client},
            "hooks": {"type": "http", "url": receiver.url},
        }
    )
    values = {usual: os.urandom(1_020_000), roomy: os.urandom(2_000_000)}
    for topic, value in values.items():
        outbox.insert(sink="topics", kind=topic, payload=None, body=value)
    for text in TEXTS:
        outbox.insert(sink="queue", payload=None, body=text.encode())
    outbox.insert(sink="hooks", headers='{"tenant_id": "acme"}')
    assert outbox.run_relay("run", "--drain").returncode == 0

    assert outbox.count(table="dead") == 0
    assert {record.topic: record.value for record in kafka.read(usual, roomy)} == values
    received = elasticmq.take(queue)
    assert sorted(one["Body"] for one in received) == sorted(TEXTS)
    assert not any("content-encoding" in one["MessageAttributes"] for one in received)
    assert receiver.accepted[0].headers["Outbox-Header-tenant-id"] == "acme"


def test_kafka_stores_records_without_a_codec(outbox, kafka):
    topic = kafka.new_topic()
    outbox.configure({"main": {"type": "kafka", "client": kafka.client}})
    value = b"compressible " * 1000
    outbox.insert(kind=topic, payload=None, body=value)
    assert outbox.run_relay("run", "--drain").returncode == 0
    (segment,) = kafka.brokers[0].folder.glob(f"**/{topic}-0/*.log")
    wait_until(lambda: value in segment.read_bytes(), timeout=10)
