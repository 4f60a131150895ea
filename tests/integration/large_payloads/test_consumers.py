"""Each broker's consumer gets the body that it would have got without a limit. RabbitMQ's test is with its others."""

import base64
import json
from hashlib import sha256
from unittest.mock import ANY

import pytest
from cloudevents.core.formats.json import JSONFormat

from sinks.base import DELIVERED, Reject, Retry, SinkConfig
from sinks.key_order import AFTER_FAILURE
from sinks.large_payloads import BadReference, resolve
from sinks.nats.sink import NatsSink
from sinks.receipts import Receipts
from sinks.sns.sink import SnsSink
from sinks.sqs.sink import SqsSink
from sinks.testing import batch, message
from tests.harness import kafka_sinks, redis_sinks
from tests.harness.buckets import extended_client_reads
from tests.servers.moto import REGION
from tests.servers.nats import MAX_PAYLOAD

TEXT = json.dumps(["zoë " * 400_000], ensure_ascii=False).encode()
BYTES = bytes(range(256)) * 5000
MESSAGES = [
    message(1, key="k", payload=TEXT, headers={f"h-{n}": n for n in range(9)} | {"ExtendedPayloadSize": "mine"}),
    message(2, key="k", headers={"header:payload-reference": "forged"}),
    message(3, key="k", payload=None, body=BYTES),
]


def new(sink_class, client=None, *, ordered=True, **keys):
    return sink_class(SinkConfig("main", sink_class.Options(**keys), 60.0, ordered, client or {}))


def send(sink, messages, **changes):
    return list(sink.send(batch(messages, token=sink.new_token(), **changes)))


def test_amazon_s_extended_client_reads_from_sqs_and_through_sns(moto, bucket):
    direct = moto.sqs.create_queue(QueueName=f"{bucket.name}.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
    topic = moto.new_topic(fifo=True)
    subscribed = moto.subscribe(topic, RawMessageDelivery="true")
    for sink in (new(SqsSink, moto.client(), queue=direct, region=REGION), new(SnsSink, moto.client(), topic=topic)):
        with bucket.before(sink) as wrapped:
            assert send(wrapped, MESSAGES) == [DELIVERED] * 3
    url = moto.client()["endpoint_url"]
    by_sqs, by_sns = extended_client_reads(url, url, direct, subscribed)
    assert by_sqs == by_sns
    bodies = [TEXT, MESSAGES[1].payload, base64.b64encode(BYTES)]
    assert [one["sha256"] for one in by_sqs] == [sha256(body).hexdigest() for body in bodies]
    first, _, last = (one["attributes"] for one in by_sqs)
    assert (len(first), json.loads(first["headers"])["ExtendedPayloadSize"]) == (9, "mine")
    assert last.keys() == {"message_id", "kind", "created_at", "content-encoding"}


def test_a_queue_s_lower_limit_is_learnt_and_the_object_is_the_whole_event(moto, bucket):
    queue = moto.sqs.create_queue(QueueName=bucket.name, Attributes={"MaximumMessageSize": "2048"})["QueueUrl"]
    sink = new(SqsSink, moto.client(), ordered=False, queue=queue, region=REGION, envelope="cloudevents-structured")
    large, small = message(1, payload=b'"%b"' % (b"x" * 3000)), message(2)
    hopeless = message(3, headers={"a-b": "x" * 3000})
    with bucket.before(sink) as wrapped:
        again = Retry(ANY, counted=False)
        assert send(wrapped, [large, hopeless]) == [again, again]
        assert send(wrapped, [large, small, hopeless]) == [DELIVERED, DELIVERED, Reject(ANY)]
    pointer, inline = sorted(moto.take(queue), key=lambda one: one["Body"])  # Their calls run side by side.
    name, place = json.loads(pointer["Body"])
    stored = moto.s3.get_object(Bucket=place["s3BucketName"], Key=place["s3Key"])["Body"].read()
    assert name == "software.amazon.payloadoffloading.PayloadS3Pointer"
    assert pointer["MessageAttributes"]["ExtendedPayloadSize"] == {
        "DataType": "Number",
        "StringValue": str(len(stored)),
    }
    assert JSONFormat().read(None, stored).get_data() == "x" * 3000
    assert JSONFormat().read(None, inline["Body"]).get_id() == str(small.message_id)


@pytest.mark.one_case
@pytest.mark.parametrize(
    "keys",
    [{"envelope": "debezium"}, {}, {"exactly_once": True}, {"envelope": "cloudevents"}],
    ids=["debezium", "raw", "exactly once", "cloudevents"],
)
def test_kafka(kafka, bucket, keys):
    topic = kafka.new_topic(max_message_bytes=50_000)
    below_client_s_limit = message(
        4, key="k", payload=None, body=b"".join(sha256(b"%d" % n).digest() for n in range(3000))
    )
    rest = [below_client_s_limit, message(5, key="k")]
    with bucket.before(kafka_sinks.make(kafka.client, topic, ordered=True, timeout=60, **keys)) as sink:
        sink.open()
        assert send(sink, MESSAGES) == [DELIVERED] * 3
        assert send(sink, rest) == [Retry(ANY, counted=False), AFTER_FAILURE]
        assert send(sink, rest) == [DELIVERED] * 2
    bodies = [bucket.resolve(one.value, list(one.headers.items())) for one in kafka.read(topic)]
    assert bodies == [one.data for one in MESSAGES + rest]


@pytest.mark.long
def test_the_object_is_encoded_with_the_registry_s_schema(kafka, schema_registry, bucket):
    topic = kafka.new_topic()
    ids = [schema_registry.register(f"{topic}-{part}", {"type": "string"}) for part in ("key", "value")]
    registry = {"url": schema_registry.url, "key_subject": "{topic}-key"}
    fitting, unfit = (message(1, key="k", payload=payload) for payload in (b'"%b"' % (b"x" * 2**20), TEXT))
    with bucket.before(kafka_sinks.make(kafka.client, topic, timeout=60, schema_registry=registry)) as sink:
        assert send(sink, [fitting, unfit]) == [DELIVERED, Reject(ANY)]
    (record,) = kafka.read(topic)
    assert record.key == ids[0].to_bytes(5) + b"\x02k"
    assert bucket.resolve(record.value, record.headers) == ids[1].to_bytes(5) + b"\x80\x80\x80\x01" + b"x" * 2**20
    assert len(bucket.objects()) == 1


def test_nats(nats, bucket):
    stream = nats.new_stream()
    just_above = message(4, payload=b'"%b"' % (b"x" * MAX_PAYLOAD))
    with bucket.before(new(NatsSink, url=nats.url(), subject=f"{stream}.x"), prefix="/Shop/env=prod") as sink:
        assert send(sink, MESSAGES) == [DELIVERED] * 3
        assert [send(sink, [just_above]) for _ in range(2)] == [[Retry(ANY, counted=False)], [DELIVERED]]
    bodies = [bucket.resolve(one.data, one.headers) for one in nats.read(stream)]
    assert bodies == [one.data for one in [*MESSAGES, just_above]]
    assert all(key.startswith("Shop/env=prod/main/") for key in bucket.objects())


def test_redis_and_what_verify_reads_back(redis_url, redis_client, bucket):
    receipts = Receipts(None)
    with redis_sinks.streams(redis_url, stream="orders") as inner, bucket.before(inner) as sink:
        assert send(sink, MESSAGES, receipts=receipts) == [DELIVERED] * 3
        assert [one.digest for one in inner.read_back("orders", 0)] == [one.digest for one in receipts.by_id.values()]
    entries = [fields for _, fields in redis_client.xrange("orders")]
    assert [bucket.resolve(fields[b"payload"], fields) for fields in entries] == [one.data for one in MESSAGES]
    assert max(len(fields[b"payload"]) for fields in entries) < 1000


def test_a_consumer_reads_only_its_bucket_and_only_an_unchanged_object(moto, bucket):
    key = f"main/id/{sha256(b'real').hexdigest()}"
    headers = {"payload-reference": f"s3://{bucket.name}/{key}"}
    moto.s3.put_object(Bucket=bucket.name, Key=key, Body=b"changed")
    with pytest.raises(BadReference):
        bucket.resolve(b"", headers)
    with pytest.raises(BadReference):
        resolve(b"", headers, None, bucket=bucket.name[:-1])
    assert resolve(b"inline", None, None, bucket=bucket.name) == b"inline"
