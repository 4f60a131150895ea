"""JSON payloads reach Kafka in Confluent's wire format, with the schemas of a real registry."""

from __future__ import annotations

import json
import time
from contextlib import closing
from decimal import Decimal

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient, topic_subject_name_strategy
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer
from confluent_kafka.serialization import SerializationContext

from sinks.base import ARRIVED, DELIVERED, Defer, Reject
from sinks.doctor import Backlog
from sinks.kafka.schema_registry import encoder
from sinks.key_order import AFTER_FAILURE
from sinks.testing import batch, message
from tests.harness.cutover import PATIENT, Cutover
from tests.harness.facts import Facts
from tests.harness.kafka_sinks import make, opened
from tests.servers.base import LOCALHOST, wait_until
from tests.servers.kafka import new_name
from tests.servers.proxy import FaultProxy

TIMEOUT = 60
"""Seconds for a send. A quarter of it is for the registry, whose first responses are slow on a busy machine."""
ID = {"name": "id", "type": "long"}
NOTE = {"name": "note", "type": ["null", "string"], "default": None}


def order(*fields):
    return {"type": "record", "name": "Order", "namespace": "shop", "fields": [ID, *fields]}


def decoded(registry, topic, data, field="value", kind=AvroDeserializer):
    conf = {"subject.name.strategy": topic_subject_name_strategy}
    with SchemaRegistryClient({"url": registry.url}) as client:
        reader = kind(schema_str=None, schema_registry_client=client, conf=conf)
        return reader(data, SerializationContext(topic, field))


def send(sink, *payloads, **changes):
    messages = [message(number, payload=json.dumps(one).encode(), **changes) for number, one in enumerate(payloads)]
    return sink.send(batch(messages, token=sink.new_token()))


@pytest.fixture
def topic(kafka):
    return kafka.new_topic()


@pytest.fixture
def proxy(schema_registry):
    with FaultProxy(LOCALHOST, schema_registry.port) as proxy:
        yield proxy


def take_down(proxy):
    proxy.refuse()
    proxy.cut()


@pytest.mark.timeout(400)  # It may download the deserializer.
@pytest.mark.parametrize("outage_s", [1, pytest.param(60, marks=pytest.mark.long)])
def test_insert_reaches_a_java_consumer_through_an_outage(outbox, kafka, schema_registry, proxy, topic, outage_s):
    total = {"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 20, "scale": 2}}
    at = {"name": "at", "type": {"type": "long", "logicalType": "timestamp-micros"}}
    schema_registry.register(f"{topic}-value", order(total, at, NOTE))
    schema_registry.register(f"{topic}-key", "long")
    registry = {"url": proxy.url(schema_registry.url), "key_subject": "{topic}-key"}
    sink = {"type": "kafka", "client": kafka.client, "topic": topic, "order": "key", "schema_registry": registry}
    outbox.configure({"main": {**sink, **PATIENT, "max_attempts": 1}})

    def insert(number, total="123456789012345678.91"):
        outbox.sql(
            "insert into relay.outbox (kind, key, payload) values ('order.created', '42', jsonb_build_object("
            "'id', %s::bigint, 'total', %s::numeric,"
            " 'at', timestamptz '2026-01-31 13:00:00.123456+01', 'note', 'zoë'))",
            number,
            total,
        )

    ids = [2**53 + 1]
    take_down(proxy)
    insert(ids[0])
    with outbox.relay() as relay:
        wait_until(lambda: "the schema registry is unavailable" in str(relay.events()))
        back_at = time.monotonic() + outage_s
        while time.monotonic() < back_at:
            ids.append(ids[-1] + 1)
            insert(ids[-1])
            time.sleep(0.25)
        assert (outbox.count(), outbox.count(table="dead")) == (len(ids), 0)
        proxy.resume()
        insert(0, total="47.111")
        outbox.wait_until_empty(timeout=90)
        assert "47.111" not in str(relay.events())
    dead = outbox.run_relay("dead", "list", "--json").stdout
    assert outbox.count(table="dead") == 1
    assert dead == Facts(f"version 1 ... {topic}-value ... field total ... 2 digits")
    same = {"total": "123456789012345678.91", "at": "2026-01-31T12:00:00.123456Z", "note": "zoë"}
    assert schema_registry.consume_in_java(kafka.bootstrap, topic, len(ids)) == [
        [42, {"id": one, **same}] for one in ids
    ]


def test_protobuf_with_a_reference_and_a_key(kafka, schema_registry, topic):
    schema_registry.register(f"{topic}-item", 'syntax = "proto3"; message Item { string sku = 1; }', "PROTOBUF")
    source = 'syntax = "proto3"; import "shop/item.proto"; message Order { int64 id = 1; Item item = 2; }'
    value_id = schema_registry.register(f"{topic}-value", source, "PROTOBUF", [("shop/item.proto", f"{topic}-item")])
    key_id = schema_registry.register(f"{topic}-key", 'syntax = "proto3"; message Key { int32 id = 1; }', "PROTOBUF")
    registry = {"url": schema_registry.url, "key_subject": "{topic}-key"}
    with opened(kafka.client, topic, schema_registry=registry, timeout=TIMEOUT) as sink:
        assert send(sink, {"id": 150, "item": {"sku": "a"}}, key="7") == [DELIVERED]
        (refused,) = send(sink, {"id": 1}, key="seven")
    assert refused.reason == Facts(f"key ... version 1 ... {topic}-key ... field id ... integer ... string")
    (found,) = kafka.read(topic)
    assert found.value == b"\0" + value_id.to_bytes(4) + b"\0" + bytes.fromhex("08 9601 12 03 0a 01 61")
    assert found.key == b"\0" + key_id.to_bytes(4) + b"\0" + bytes.fromhex("08 07")


def test_kind_names_the_branch_of_a_union_of_references(kafka, schema_registry, topic):
    """Confluent's advice for several event types on one topic."""
    names = ["shop.Shipped", "shop.Cancelled"]
    for name in names:
        schema_registry.register(f"{topic}-{name}", {"type": "record", "name": name, "fields": [ID]})
    schema_id = schema_registry.register(f"{topic}-value", names, references=[(one, f"{topic}-{one}") for one in names])
    registry = {"url": schema_registry.url, "record_name": {"order.cancelled": "Cancelled"}}
    with opened(kafka.client, topic, schema_registry=registry, timeout=TIMEOUT) as sink:
        assert send(sink, {"id": 3}, kind="order.cancelled") == [DELIVERED]
        assert send(sink, {"id": 4}, kind="order.other") == [Reject(Facts("shop.Shipped ... shop.Cancelled"))]
    assert [found.value for found in kafka.read(topic)] == [b"\0" + schema_id.to_bytes(4) + bytes([2, 6])]


def test_json_schema_with_a_reference(kafka, schema_registry, topic):
    draft = {"$schema": "http://json-schema.org/draft-07/schema#"}
    schema_registry.register(f"{topic}-id", {**draft, "type": "integer"}, "JSON")
    schema = {**draft, "type": "object", "properties": {"id": {"$ref": "id.json"}}}
    schema_registry.register(f"{topic}-value", schema, "JSON", [("id.json", f"{topic}-id")])
    with opened(kafka.client, topic, schema_registry={"url": schema_registry.url}, timeout=TIMEOUT) as sink:
        delivered, refused = send(sink, {"id": 1}, {"id": "1"}, key="k")
    assert delivered == DELIVERED
    assert refused.reason.endswith("field id: expected integer, got a string")
    (found,) = kafka.read(topic)
    assert (found.key, decoded(schema_registry, topic, found.value, kind=JSONDeserializer)) == (b"k", {"id": 1})


@pytest.mark.long
def test_avro_with_a_reference_and_a_pinned_version(kafka, schema_registry, topic):
    amount = {"name": "amount", "type": {"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}}
    schema_registry.register(f"{topic}-money", {"type": "record", "name": "shop.Money", "fields": [amount]})
    fields = {"name": "net", "type": ["null", "Money"]}, {"name": "tax", "type": ["null", "shop.Money"]}
    schema_registry.register(f"{topic}-value", order(*fields), references=[("shop.Money", f"{topic}-money")])
    schema_registry.register(f"{topic}-value", order())
    registry = {"url": schema_registry.url, "version": 1, "unknown_fields": "ignore"}
    with opened(kafka.client, topic, schema_registry=registry, timeout=TIMEOUT) as sink:
        assert send(sink, {"id": 1, "net": {"amount": 2}, "tax": {"amount": "0.38"}, "other": 0}) == [DELIVERED]
    expected = {"id": 1, "net": {"amount": 2}, "tax": {"amount": Decimal("0.38")}}
    assert decoded(schema_registry, topic, kafka.read(topic)[0].value) == expected


def test_payload_is_rejected_only_by_the_newest_schema(kafka, schema_registry, proxy, topic, monkeypatch):
    subject = f"{topic}-value"
    schema_registry.register(subject, order())
    with opened(kafka.client, topic, schema_registry={"url": proxy.url(schema_registry.url)}, timeout=TIMEOUT) as sink:
        assert send(sink, {"id": 1}) == [DELIVERED]
        schema_registry.register(subject, order(NOTE))
        take_down(proxy)
        sink.close()
        fits, newer = send(sink, {"id": 2}, {"id": 3, "note": "new"})
        assert (fits, type(newer), newer.destination) == (DELIVERED, Defer, f"subject {subject}")
        monkeypatch.setattr(encoder, "REFRESH_S", 0)
        proxy.resume()
        newer, unfit = send(sink, {"id": 3, "note": "new"}, {"id": 4, "coupon": "x"})
        assert (newer, type(unfit)) == (DELIVERED, Reject)
        # The cached schema is due for a refresh from now on. It outlasts an outage, but not its deletion.
        take_down(proxy)
        assert send(sink, {"id": 5}) == [DELIVERED]
        proxy.resume()
        schema_registry.request("DELETE", f"subjects/{subject}")
        assert send(sink, {"id": 6}) == [Defer(f"the schema registry has no subject {subject}", topic)]


@pytest.mark.long
def test_missing_subject_stops_only_its_own_messages(outbox, kafka, schema_registry, topic):
    schema_registry.register(f"{topic}-known", order())
    registry = {"url": schema_registry.url, "subject": "{topic}-{kind}"}
    sink = {"type": "kafka", "client": kafka.client, "topic": topic, "schema_registry": registry}
    outbox.configure({"main": {**sink, **PATIENT, "max_attempts": 1}})
    outbox.insert(3, kind="late", payload='{"id": "unfit"}')
    outbox.insert(30, kind="late", payload='{"id": 1}')
    with outbox.relay():
        wait_until(lambda: outbox.count("destination = %s", f"subject {topic}-late", table="destinations"))
        outbox.insert(5, kind="known", payload='{"id": 2}')
        wait_until(lambda: outbox.count("kind = 'known'") == 0)
        assert (outbox.count(), outbox.count(table="dead")) == (33, 0)
        schema_registry.register(f"{topic}-late", order(NOTE))
        outbox.wait_until_empty(timeout=60)
    assert (len(kafka.read(topic)), outbox.count(table="dead")) == (35, 3)


@pytest.mark.long
def test_registry_that_hangs_is_asked_once_a_send(kafka, schema_registry, proxy, topic):
    proxy.stall()
    registry = {"url": proxy.url(schema_registry.url), "subject": "{kind}", "client": {"timeout": 0.2}}
    messages = [message(number, kind=f"kind-{number}", key=str(number % 5)) for number in range(10)]
    with opened(kafka.client, topic, schema_registry=registry, ordered=True) as sink:
        outcomes = sink.send(batch(messages))
    assert [outcome.destination for outcome in outcomes[:5]] == [f"subject kind-{number}" for number in range(5)]
    assert all(isinstance(outcome, Defer) or outcome is AFTER_FAILURE for outcome in outcomes)
    assert proxy.accepted == 1


@pytest.mark.parametrize(
    ("envelope", "id_header"), [("raw", "message_id"), ("cloudevents", "ce_id"), ("debezium", "id")]
)
@pytest.mark.one_case
def test_envelopes_tombstones_and_bodies(kafka, schema_registry, topic, envelope, id_header):
    schema_id = schema_registry.register(f"{topic}-value", order())
    schema_registry.register(f"{topic}-key", "string")
    wire = b"\0" + schema_id.to_bytes(4) + b"\x02"
    messages = [
        message(1, key="42", payload=b'{"id": 1}'),
        message(2, key="42", payload=None, body=wire),
        message(3, key="42", payload=None, body=b"", headers={"kafka.tombstone": True}),
        message(4, key="42", payload=None, body=b'{"id": 1}'),
        message(5, key="42", payload=b"[" * 5000 + b"]" * 5000),
    ]
    registry = {"url": schema_registry.url, "key_subject": "{topic}-key"}
    with opened(kafka.client, topic, schema_registry=registry, envelope=envelope, timeout=TIMEOUT) as sink:
        *delivered, body, deep = sink.send(batch(messages))
    assert delivered == [DELIVERED] * 3
    assert body == Reject(Facts("schema_registry ... JSON payload ... wire format"))
    assert isinstance(deep, Reject)
    found = kafka.read(topic)
    assert [record.value for record in found] == [wire, wire, None]
    assert {decoded(schema_registry, topic, record.key, "key") for record in found} == {"42"}
    assert found[0].headers[id_header] == str(messages[0].message_id).encode()
    assert found[0].headers.get("content-type") == (b"application/octet-stream" if envelope == "cloudevents" else None)


@pytest.mark.long
def test_exactly_once_knows_its_commits_without_the_schema(kafka, schema_registry, topic):
    """Otherwise a committed message would be deferred or rejected, and later be sent or requeued as a duplicate."""
    subject = f"{topic}-value"
    schema_registry.register(subject, order())
    keys = {"schema_registry": {"url": schema_registry.url}, "claims_topic": new_name(), "timeout": TIMEOUT}
    sent = message(1, payload=b'{"id": 1}')
    with opened(kafka.client, topic, exactly_once=True, **keys) as first:
        claim = batch([sent], token=first.new_token())
        assert first.send(claim) == [DELIVERED]
    schema_registry.request("DELETE", f"subjects/{subject}")
    with opened(kafka.client, topic, exactly_once=True, **keys) as second:
        assert second.send(claim) == [DELIVERED]
        again = [sent._replace(prior_tokens=(claim.token,)), message(2, payload=b'{"id": 2}')]
        arrived, given_up = second.send(batch(again, token=second.new_token(), withdrawn=frozenset({1, 2})))
    assert (arrived is ARRIVED, given_up) == (True, Reject("given up"))
    assert len(kafka.read(topic)) == 1


@pytest.mark.long
def test_verify_and_trace_read_encoded_records(outbox, kafka, schema_registry, topic):
    schema_registry.register(f"{topic}-value", {"type": "array", "items": "int"})
    sink = {"type": "kafka", "client": kafka.client, "topic": topic, "order": "key", "shards": 1, "history": "1d"}
    cutover = Cutover(outbox, {**sink, "schema_registry": {"url": schema_registry.url}})
    cutover.add(3)
    cutover.drain()
    assert [decoded(schema_registry, topic, record.value) for record in kafka.read(topic)] == [[1], [2], [3]]
    report = cutover.verify()
    assert (report["clean"], report["delivered"], report["altered"]) == (True, 3, 0)
    (trace,) = json.loads(outbox.run_relay("trace", "--key", "account 2", "--json").stdout)["messages"]
    assert trace["position"] == "0:1"


def test_doctor_names_each_unusable_subject(kafka, schema_registry, proxy, topic):
    def findings(*waiting, url=schema_registry.url, **keys):
        with closing(make(kafka.client, topic, schema_registry={"url": url, **keys}, timeout=TIMEOUT)) as sink:
            found = sink.examine(Backlog(destinations=(topic, *waiting)), TIMEOUT)
            return [(one.kind.code, one.what) for one in found if one.kind.code != "kafka_one_copy"]

    schema_registry.register(f"{topic}-value", order())
    schema_registry.register(f"{topic}-broken", 'syntax = "proto3"; message A { Missing a = 1; }', "PROTOBUF")
    assert findings() == []
    assert findings(subject="{kind}") == [("not_checked", "schemas: their subjects depend on the messages")]
    _, (code, what) = findings(f"subject {topic}-value", f"subject {topic}-late", subject="{kind}")
    assert (code, what) == ("kafka_schema_unavailable", Facts(f"has no subject {topic}-late"))
    take_down(proxy)
    for keys, text in [
        ({"key_subject": "{topic}-key"}, f"has no subject {topic}-key"),
        ({"version": 9}, "has no version 9 of subject"),
        ({"subject": "{topic}-broken"}, "does not compile: line 1"),
        ({"url": proxy.url(schema_registry.url)}, "the schema registry is unavailable"),
        ({"url": f"{schema_registry.url}/wrong"}, "check schema_registry.url"),
    ]:
        ((code, what),) = findings(**keys)
        assert (code, text in what) == ("kafka_schema_unavailable", True), what
