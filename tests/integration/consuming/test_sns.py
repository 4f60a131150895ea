"""A local sink that reads a queue which is subscribed to an SNS topic."""

import json
from datetime import UTC, datetime

import pytest

from sinks.contract.sources import BrokerLease
from sinks.sqs.reading import Reader
from tests.harness.consuming import FOLDER, Broker, Shop
from tests.integration.consuming.members import Group, ours, take
from tests.servers.moto import REGION

NOTIFICATION = {
    "Type": "Notification",
    "MessageId": "0198c0de-0000-4000-8000-000000000001",
    "SequenceNumber": "10000000000000001000",
    "TopicArn": "arn:aws:sns:eu-central-1:123456789012:orders.fifo",
    "Message": '{"total":  1.0}',
    "Timestamp": "2026-01-02T03:04:05.678Z",
    "UnsubscribeURL": "https://sns.invalid/",
}


def queue_sink(moto, topic, *, is_raw):
    queue = moto.subscribe(topic, **({"RawMessageDelivery": "true"} if is_raw else {}))
    return {"type": "sqs", "queue": queue, "region": REGION, "client": moto.client()}


def read(body, attributes=None, message_id="one"):
    given = {name: {"StringValue": text} for name, text in (attributes or {}).items()}
    message = {"MessageId": message_id, "ReceiptHandle": "", "Body": json.dumps(body), "MessageAttributes": given}
    return Reader("orders", True, "legacy").record_of(message, BrokerLease(0)).message


@pytest.mark.one_case
@pytest.mark.parametrize("envelope", ["raw", "cloudevents-structured"])
@pytest.mark.parametrize("fifo", [True, False])
@pytest.mark.parametrize("is_raw", [False, True])
def test_a_handler_gets_the_same_message_as_from_the_table(outbox, moto, is_raw, fifo, envelope):
    topic = moto.new_topic(fifo=fifo)
    shop = Shop(outbox, Broker("sqs", queue_sink(moto, topic, is_raw=is_raw), None), ordered=fifo)
    events = {"type": "sns", "topic": topic, "client": moto.client(), "for_handlers": True, "envelope": envelope}
    outbox.configure({"events": events | {"attribute_types": "typed"}, **shop.sinks})
    outbox.environment[FOLDER] = str(outbox.folder)
    headers = {"a": 42, "b": [1, "x"], "empty": ""} | {f"more_{n}": n for n in range(10)}
    for sink in ("events", "billing"):
        same = {"sink": sink, "created_at": "2026-01-02T03:04:05.678901Z"}
        outbox.insert(payload='{"a":  1.0, "b": "é"}', key="ké y", headers=json.dumps(headers), **same)
        outbox.insert(payload=json.dumps(NOTIFICATION), key="k", **same)
        outbox.insert(payload=None, body=b"\xff\x00", **same)
        outbox.insert(payload=None, body=b"12", **same)
    written = {str(one) for (one,) in outbox.sql("select message_id from relay.outbox")}
    with outbox.relay():
        shop.wait_for(8)
    notes = shop.notes()
    assert {note.pop("message_id") for note in notes} == written
    assert [notes.count(note) for note in notes] == 8 * [2]


@pytest.mark.one_case
@pytest.mark.parametrize("is_raw", [False, True])
def test_a_foreign_message_is_the_same_with_and_without_raw_delivery(request, moto, is_raw):
    topic = moto.new_topic(fifo=True)
    group = Group(request, queue_sink(moto, topic, is_raw=is_raw), consume={"foreign_kind": "legacy"})
    attributes, headers = {"region": {"DataType": "String", "StringValue": "eu"}}, {"region": "eu"}
    if not is_raw:  # moto's raw delivery fails on a binary attribute.
        attributes["photo"], headers["photo"] = {"DataType": "Binary", "BinaryValue": b"\xff"}, "base64:/w=="
    fifo = {"MessageGroupId": "k", "MessageDeduplicationId": "1"}
    moto.sns.publish(TopicArn=topic, Message="é", Subject="Hello", MessageAttributes=attributes, **fifo)
    message = take(group.member(), 1)[0].message
    assert (message.key, message.body, message.headers) == ("k", "é".encode(), headers)


def test_a_notification_has_its_own_time_and_its_own_id_in_each_copy():
    first, second = (read(NOTIFICATION, message_id=one) for one in ("one", "two"))
    assert first == second
    assert first.payload == b'{"total":  1.0}'
    assert first.created_us == 1e6 * datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC).timestamp() + 678_000


@pytest.mark.parametrize(
    ("change", "attributes"),
    [
        ({}, ours()),
        ({"Type": "SubscriptionConfirmation"}, {}),
        ({"Message": None}, {}),
        ({"Message": "\ud800"}, {}),
        ({"MessageAttributes": [1]}, {}),
        ({"MessageAttributes": {"a": {"Type": "Binary", "Value": "x"}}}, {}),
    ],
    ids=range(6),
)
def test_what_only_looks_like_a_notification_stays_whole(change, attributes):
    assert json.loads(read(NOTIFICATION | change, attributes).payload) == NOTIFICATION | change
