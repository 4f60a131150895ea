"""Several event types in one schema: the message or the configuration names the type, and nothing is guessed."""

import json
from contextlib import closing
from functools import cache

import pytest
from confluent_kafka.schema_registry import RegisteredSchema, SchemaRegistryClient

from sinks.base import Reject
from sinks.kafka.schema_registry.avro import AvroCodec
from sinks.kafka.schema_registry.protobuf import ProtobufCodec
from sinks.kafka.schema_registry.values import Ambiguous, Mismatch
from sinks.testing import batch, message
from tests.harness.facts import Facts
from tests.harness.kafka_schemas import HEADER, record, resolved
from tests.harness.kafka_sinks import CLIENT, REGISTRY, make

SHIPPED = record("shop.Shipped", id="int", carrier=["null", "string"])
CANCELLED = record("shop.Cancelled", id="int")
EVENTS = [SHIPPED, CANCELLED]
PROTO = """
syntax = "proto3";
package shop;
message Shipped { int32 id = 1; string carrier = 2; Parcel parcel = 3; }
message Parcel { int32 id = 1; string carrier = 2; }
message Cancelled { int32 id = 1; string reason = 2; map<string, int32> fees = 3; message Late { int32 id = 1; } }
"""


def outcome(codec, payload, name):
    """The record's bytes after its header in hexadecimal, or the class of the refusal."""
    try:
        return (codec.named(name) if name else codec).encode(json.dumps(payload).encode()).removeprefix(HEADER).hex()
    except Mismatch as mismatch:
        return type(mismatch)


def enum(name, *symbols):
    return {"type": "enum", "name": name, "symbols": symbols}


@pytest.mark.parametrize("ignore_unknown", [False, True])
@pytest.mark.parametrize(
    ("schema", "payload", "name", "expected"),
    [
        (EVENTS, {"id": 1}, None, Ambiguous),
        (EVENTS, {"id": 1, "carrier": None}, None, "000200"),
        (EVENTS, {"id": 1}, "shop.Shipped", "000200"),
        (EVENTS, {"id": 1}, "Cancelled", "0202"),
        (EVENTS, {"shop.Cancelled": {"id": 1}}, None, "0202"),
        (EVENTS, {"Cancelled": {"id": 1}}, "Cancelled", "0202"),
        (EVENTS, {"Cancelled": {"id": 1}}, "Shipped", Mismatch),
        (EVENTS, {"id": 1}, "celled", Mismatch),
        ([SHIPPED, record("v2.Shipped", id="int")], {"id": 1}, "Shipped", Mismatch),
        (SHIPPED, {"id": 1}, "Shipped", "0200"),
        (SHIPPED, {"id": 1}, "Cancelled", Mismatch),
        (record(event=["null", *EVENTS]), {"event": {"id": 1}}, "Cancelled", "0402"),
        (record(event=["null", *EVENTS]), {}, "Cancelled", "00"),
        (record(old=EVENTS, new=["shop.Cancelled"]), {"old": {"id": 1}, "new": {"id": 1}}, "Cancelled", Mismatch),
        ({"type": "array", "items": EVENTS}, [{"Cancelled": {"id": 1}}], None, "02020200"),
        ([CANCELLED, {"type": "map", "values": "int"}], {"id": 1}, None, Ambiguous),
        ([enum("A", "X", "Y"), enum("B", "Y")], "Y", None, Ambiguous),
        ([enum("A", "X", "Y"), enum("B", "Y")], {"B": "Y"}, None, "0200"),
        (["int", "long"], {"long": 1}, None, "0202"),
        (["null", {"type": "map", "values": "int"}], {"map": 1}, None, "0202066d61700200"),
        # A branch with an ambiguous field still fits, but only if its other fields do.
        ([record("A", x=EVENTS), record("B", x="shop.Cancelled")], {"x": {"id": 1}}, None, Ambiguous),
        ([record("A", x=EVENTS, a="int"), record("B", x="shop.Cancelled")], {"x": {"id": 1}}, None, "0202"),
        ([record("A", a=["null", "int"]), CANCELLED], {"Cancelled": {"id": "1"}}, None, Mismatch),
    ],
)
def test_avro_union(schema, payload, name, expected, ignore_unknown):
    assert outcome(AvroCodec(resolved(schema, "AVRO"), ignore_unknown=ignore_unknown), payload, name) == expected


def test_avro_union_takes_the_branch_that_drops_least():
    codec = AvroCodec(resolved(EVENTS[::-1], "AVRO"), ignore_unknown=True)
    assert outcome(codec, {"id": 1, "carrier": None, "other": 0}, None) == "020200"
    assert outcome(codec, {"id": 1, "other": 0}, None) is Ambiguous


@cache
def protobuf_codec(ignore_unknown):
    return ProtobufCodec(resolved(PROTO, "PROTOBUF"), ignore_unknown=ignore_unknown)


@pytest.mark.parametrize(
    ("payload", "name", "ignore_unknown", "expected"),
    [
        ({"id": 1}, None, False, Ambiguous),
        ({"id": 1, "carrier": ""}, None, False, "000801"),  # It fits Parcel too, but that is a part of Shipped.
        ({"id": 1, "carrier": "", "other": 0}, None, True, "000801"),
        ({"id": 1, "reason": ""}, None, False, Mismatch),
        ({"id": 1, "reason": ""}, None, True, Ambiguous),
        ({"id": 1}, "Shipped", False, "000801"),
        ({"id": 1}, "shop.Cancelled", False, "02040801"),
        ({"id": 1}, "Cancelled.Late", False, "0404000801"),  # The map's entry type has no index in source.
        ({}, "FeesEntry", False, Mismatch),
    ],
)
def test_protobuf_message(payload, name, ignore_unknown, expected):
    assert outcome(protobuf_codec(ignore_unknown), payload, name) == expected


@pytest.fixture
def encode(monkeypatch):
    """Gives each message's record or outcome, with a registry of these subjects."""

    def encode(subjects, *messages, **keys):
        def get_version(_, subject, *__):
            schema, *references = subjects[subject]
            named = [{"name": one, "subject": one, "version": 1} for one in references]
            found = {"subject": subject, "id": 7, "version": 1, "schema": json.dumps(schema), "references": named}
            return RegisteredSchema.from_dict(found)

        monkeypatch.setattr(SchemaRegistryClient, "get_version", get_version)
        with closing(make(CLIENT, "orders", schema_registry={**REGISTRY, **keys})) as sink:
            state = sink._new_batch_state(batch(messages))
            return [state.outcomes[at] or state.record(at) for at in range(len(messages))]

    return encode


@pytest.mark.parametrize(
    ("record_name", "named"),
    [
        ("{header.type:}", {"headers": {"type": "Cancelled"}}),
        ({"order.cancelled": "shop.Cancelled"}, {"kind": "order.cancelled"}),
    ],
)
def test_header_or_kind_names_the_type(encode, record_name, named):
    messages = [message(1, payload=b'{"id": 1}', **named), message(2, payload=b'{"id": 1}')]
    cancelled, unnamed = encode({"orders-value": [EVENTS]}, *messages, record_name=record_name)
    assert cancelled.value == HEADER + b"\x02\x02"
    assert unnamed == Reject(Facts("orders-value ... shop.Shipped ... shop.Cancelled ... record_name"))


def test_key_has_a_name_of_its_own(encode):
    subjects = {"orders-value": [EVENTS], "orders-key": [EVENTS]}
    keys = {"record_name": "shop.{kind}", "key_subject": "{topic}-key", "key_record_name": "Cancelled"}
    messages = [message(1, kind=kind, key="2", payload=b'{"id": 1}') for kind in ("Shipped", "Lost")]
    shipped, lost = encode(subjects, *messages, **keys)
    assert (shipped.key, shipped.value) == (HEADER + b"\x02\x04", HEADER + b"\0\x02\0")
    assert lost == Reject(Facts('record name "shop.Lost"'))


def test_reference_is_in_the_context_of_the_schema_that_has_it(encode):
    """Only Confluent's registry has contexts. The stand-in follows its `QualifiedSubject.qualifySubjectWithParent`."""
    subjects = {
        ":.prod:orders-value": [record(to="Address", total="Money"), "address", ":.shared:money"],
        ":.prod:address": [record("Address", street="int", city="int")],
        "address": [record("Address", city="int", street="int")],
        ":.shared:money": [record("Money", unit="Unit"), "unit"],
        ":.shared:unit": [enum("Unit", "USD", "EUR")],
        ":.prod:unit": [enum("Unit", "EUR", "USD")],
    }
    payload = b'{"to": {"street": 1, "city": 2}, "total": {"unit": "EUR"}}'
    (found,) = encode(subjects, message(1, payload=payload), subject=":.prod:{topic}-value")
    assert found.value == HEADER + bytes([2, 4, 2])
