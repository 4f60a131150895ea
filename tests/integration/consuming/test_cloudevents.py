"""CloudEvents that another service writes to Kafka with the specification's own SDK."""

import json

from cloudevents.core.bindings.kafka import to_binary, to_structured
from cloudevents.core.formats.json import JSONFormat
from cloudevents.core.v1.event import CloudEvent
from confluent_kafka import Producer

from tests.harness.consuming import Shop, new_broker


def test_they_run_with_their_data_and_in_order_also_behind_a_failure(request, outbox, kafka):
    shop = Shop(outbox, new_broker(request, "kafka", partitions=1), ordered=True)
    producer, sent = Producer(kafka.client), [{"n": n, "fails": int(n == 1)} for n in range(4)]
    for data, mode in zip(sent, (to_binary, to_structured, to_structured, to_binary), strict=True):
        attributes = {"id": f"order-{data['n']}", "source": "/shop", "type": "order.made", "partitionkey": 42}
        record = mode(CloudEvent(attributes, data), JSONFormat())
        producer.produce(shop.broker.sink["topic"], record.value + b"\n", headers=record.headers)
    assert producer.flush(30) == 0
    assert outbox.run_relay("run", "--sink", "billing", "--drain").returncode == 0
    assert [(note["key"], json.loads(note["data"])) for note in shop.notes()] == [("42", data) for data in sent]
    assert len({note["message_id"] for note in shop.notes("begun")}) == 4
