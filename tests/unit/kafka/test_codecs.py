"""JSON to Avro, Protobuf and JSON Schema: a value arrives exactly, or its field is named and its value is not."""

from __future__ import annotations

import base64
import io
import json
import math
import struct
from datetime import UTC, date, datetime, time
from decimal import Decimal
from uuid import UUID

import fastavro
import jsonschema
import pytest
from google.protobuf import json_format, timestamp_pb2
from hypothesis import given, settings
from hypothesis import strategies as st

from sinks.kafka.schema_registry import values
from sinks.kafka.schema_registry.avro import AvroCodec
from sinks.kafka.schema_registry.json_schema import JsonSchemaCodec
from sinks.kafka.schema_registry.protobuf import ProtobufCodec
from sinks.kafka.schema_registry.registry import SchemaUnavailable
from sinks.kafka.schema_registry.values import Mismatch
from tests.harness.facts import Facts
from tests.harness.kafka_schemas import (
    HEADER,
    ID,
    MICROS,
    MILLIS,
    MONEY,
    logical,
    protobuf_codec,
    record,
    resolved,
)


def through_avro(schema, text, ignore_unknown=False):
    encoded = AvroCodec(resolved(schema, "AVRO"), ignore_unknown=ignore_unknown).encode(text.encode())
    assert encoded[:5] == HEADER
    return fastavro.schemaless_reader(io.BytesIO(encoded[5:]), schema)


@pytest.mark.parametrize(
    ("kind", "text", "expected"),
    [
        ("long", "9223372036854775807", 2**63 - 1),
        ("long", "9007199254740993.0", 2**53 + 1),
        ("int", "1e3", 1000),
        ("int", "-0.0", 0),
        ("double", "0.1", 0.1),
        ("double", "19.90", 19.9),
        ("double", "100000000000000000000000", 1e23),
        ("double", '"-Infinity"', -math.inf),
        ("float", "0.1", struct.unpack("f", struct.pack("f", 0.1))[0]),
        ("float", "16777216", 16777216.0),
        ("float", "15000000000", 15000000512.0),  # PostgreSQL's text for the real 1.5e10
        ("float", "-122.419416", -122.41941833496094),
        ("float", "16777217", 16777216.0),
        ("double", "3.3333333333333333", 10 / 3),
        ("double", "1e-400", 0.0),
        (MONEY, "-1.28", Decimal("-1.28")),
        (MONEY, '"9999.9900"', Decimal("9999.99")),
        (MONEY, "0", Decimal(0)),
        (logical("bytes", "decimal", precision=38, scale=9), "1" * 29 + ".123456789", Decimal("1" * 29 + ".123456789")),
        (logical("fixed", "decimal", name="F", size=4, precision=6, scale=2), "-5", Decimal(-5)),
        (MICROS, '"2026-01-31T13:00:00.123456+01:00"', datetime(2026, 1, 31, 12, 0, 0, 123456, UTC)),
        (MILLIS, '"1969-12-31 23:59:59.5+00"', datetime(1969, 12, 31, 23, 59, 59, 500000, UTC)),
        (MILLIS, "1000", datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC)),
        (logical("long", "local-timestamp-micros"), '"2026-01-31T12:00"', datetime.fromisoformat("2026-01-31T12:00")),
        (logical("long", "timestamp-nanos"), '"1970-01-01T00:00:01.000000001Z"', 10**9 + 1),
        (logical("int", "date"), '"2026-01-31"', date(2026, 1, 31)),
        (logical("int", "time-millis"), '"12:30:00.25"', time(12, 30, 0, 250000)),
        (logical("string", "uuid"), f'"{ID.upper()}"', UUID(ID)),
        ("bytes", r'"\\xff00"', b"\xff\0"),
        ("bytes", r'"/w\nA="', b"\xff\0"),
        (["null", "string"], "null", None),
        (["bytes", "string"], '"word"', "word"),
        (["int", "float", "long"], "15000000000", 15000000000),
        (["float", "double"], "0.123456789", 0.123456789),
        (["null", MONEY], "1.5", Decimal("1.50")),
        (["null", {"type": "array", "items": "int"}], "[]", []),
        ([record("A", a="int"), record("B", b="int")], '{"b": 1}', {"b": 1}),
        (record("Node", next=["null", "Node"]), '{"next": {}}', {"next": {"next": None}}),
        ({"type": "map", "values": "boolean"}, '{"zoë": true}', {"zoë": True}),
    ],
)
def test_avro_value_arrives(kind, text, expected):
    assert through_avro(record(x=kind), f'{{"x": {text}}}') == {"x": expected}


@pytest.mark.parametrize(
    ("kind", "text", "reason"),
    [
        ("int", "2147483648", "x: the number is outside the range"),
        ("long", "9223372036854775808", "x: the number is outside the range"),
        ("long", "1e999999999", "x: the number is outside the range"),
        ("long", "4711.5", "x: ... integer ... fraction"),
        ("long", "true", "x: expected an integer, got a boolean"),
        ("long", '"4711"', "x: expected an integer, got a string"),
        ("double", "1e400", "x: the number is too large"),
        ("float", "1e39", "x: the number is too large"),
        (MONEY, "19.999", "x: ... more than 2 digits after the point"),
        (logical("bytes", "decimal", scale=2), "19.9", "x: ... decimal ... precision"),
        (logical("bytes", "decimal", scale=2), '"1990"', "x: ... decimal ... precision"),
        (logical("int", "timestamp-millis"), '"2026-01-31T12:00:00Z"', "x: the number is outside the range"),
        (record("A") | {"fields": [{"name": "a", "type": "int", "default": ""}]}, "{}", "x.a: ... missing ... default"),
        (MONEY, "10000", "x: ... more than 4 digits before the point"),
        (MONEY, "1e-999999999", "x: ... more than 1000 digits"),
        (MILLIS, '"2026-01-31T12:00:00.123456Z"', "x: ... more precise than timestamp-millis"),
        (MICROS, '"2026-01-31T12:00:00.1234567Z"', "x: ... more precise than timestamp-micros"),
        (MICROS, '"2026-01-31T12:00:00"', "x: expected a timestamp with a UTC offset"),
        (logical("int", "date"), '"2026-02-30"', "x: expected a date"),
        (logical("string", "uuid"), '"hush"', "x: expected a UUID"),
        ("string", r'"hush\ud800"', "x: ... surrogate"),
        ("string", "null", "x: expected a string, got null"),
        ("bytes", '"hush!"', "x: expected bytes in base64"),
        ({"type": "enum", "name": "E", "symbols": ["A"], "default": "A"}, '"hush"', "x: the string is no symbol"),
        (["null", "int"], "[4711]", "x: ... null or int ... array"),
        (["null", record("A", a="int")], '{"a": "hush"}', "x.a: expected an integer"),
        ({"type": "array", "items": record("A", a="int")}, '[{"a": 1}, {}]', "x[1].a: it is missing"),
        ({"type": "map", "values": "int"}, '{"hush": null}', "x.*: expected an integer"),
        (record("A"), '{"coupon": "hush"}', "x.coupon: ... no such field"),
        (record("A"), '{"hush@example.com": 1}', "x.*: ... no such field"),
    ],
)
def test_avro_mismatch_names_the_field(kind, text, reason):
    with pytest.raises(Mismatch) as raised:
        through_avro(record(x=kind), f'{{"x": {text}}}')
    assert str(raised.value) == Facts(f"field {reason}")
    assert "hush" not in str(raised.value)
    assert text == "null" or text.strip('"') not in str(raised.value).partition("range")[0]


def test_avro_defaults_aliases_and_unknown_fields():
    fields = [
        {"name": "price", "type": MONEY, "default": "\u00ff"},
        {"name": "note", "type": ["string", "null"], "default": "none"},
        {"name": "inner", "type": record("A", a="float"), "default": {"a": 1}},
        {"name": "id", "type": "int", "aliases": ["number"]},
        {"name": "either", "type": [record("B", b="int"), record("C", b="int", c="int")], "default": {"b": 0}},
    ]
    schema = {**record(), "namespace": "shop", "fields": fields}
    defaults = {"price": Decimal("-0.01"), "note": "none", "inner": {"a": 1.0}, "id": 1, "either": {"b": 0}}
    assert through_avro(schema, '{"number": 1, "other": 2}', ignore_unknown=True) == defaults
    assert through_avro(schema, '{"id": 1, "either": {"b": 1, "c": 2}}', True)["either"] == {"b": 1, "c": 2}


@pytest.mark.parametrize("schema", ["null", ["null", "int"]])
def test_null_payload_is_no_tombstone(schema):
    assert through_avro(schema, "null") is None


def test_nested_unions_take_no_exponential_time():
    schema = record("A", next=["null", "A", record("B", next=["null", "A", "B"])])
    with pytest.raises(Mismatch, match="got a number"):
        through_avro(schema, '{"next":' * 60 + "1" + "}" * 60)


@settings(derandomize=True)
@given(st.floats(allow_nan=False, allow_infinity=False), st.floats(allow_nan=False, allow_infinity=False, width=32))
def test_every_float_fits_its_own_size(double, single):
    for number, bits in ((double, 64), (single, 32)):
        assert values.floating(values.parse(repr(number)), bits) == number


def test_protobuf_equals_the_json_mapping_of_its_own_library():
    text = """{
      "orderId": "9007199254740993", "count": 2.0, "ratio": 0.1, "state": "PAID", "data": "/wA=", "card": null,
      "items": [{"sku": "zoë"}, {}], "tags": {"b": 1, "a": 2, "c": 3}, "by_id": {"7": {"sku": "x"}}, "sizes": [1.5, 2],
      "iban": "", "at": "1969-12-31T23:59:59.123456789-01:00", "took": "-1.5s", "gift": {}, "mask": "orderId,gift.sku",
      "extra": {"a": [1, null, true, {}, []], "b": "c"}, "limit": 0,
      "detail": {"@type": "type.googleapis.com/shop.Item", "sku": "y"}
    }"""
    codec = protobuf_codec()
    expected = json_format.Parse(text, codec._class(), descriptor_pool=codec._pool)
    # The byte after the id is the index of the first message.
    assert codec.encode(text.encode()) == HEADER + b"\0" + expected.SerializeToString(deterministic=True)


def test_protobuf_decimal_keeps_its_digits():
    codec = protobuf_codec()
    total = codec._class.FromString(codec.encode(b'{"total": -19.90}')[6:]).total
    assert (int.from_bytes(total.value, signed=True), total.scale) == (-1990, 2)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('{"order_id": 1.5}', "order_id: expected an integer"),
        ('{"count": -1}', "count: the number is outside the range"),
        ('{"ratio": "1e39"}', "ratio: ... too large"),
        ('{"extra": {"hush": 9007199254740993}}', "extra.*: ... round the integer"),
        ('{"state": "hush"}', "state: ... enum State"),
        ('{"items": [{}, {"sku": 1}]}', "items[1].sku: expected a string"),
        ('{"by_id": {"hush": {}}}', "by_id.*: expected an integer"),
        ('{"card": "hush", "iban": "hush"}', "iban: payment is set twice"),
        ('{"order_id": 1, "orderId": 2}', "order_id: order_id is set twice"),
        ('{"at": "hush"}', "at: expected a timestamp"),
        ('{"at": "0001-01-01T00:00:00+01:00"}', "at: ... years 1 to 9999"),
        ('{"at": "9999-12-31T23:59:59-01:00"}', "at: ... years 1 to 9999"),
        ('{"took": "-315576000001s"}', "took: ... 10,000 years"),
        ('{"took": "0.0000000001s"}', "took: expected a duration"),
        ('{"detail": {"@type": "hush"}}', "detail.@type: expected the URL"),
        ('{"coupon": "hush"}', "coupon: ... no such field"),
    ],
)
def test_protobuf_mismatch_names_the_field(text, reason):
    with pytest.raises(Mismatch) as raised:
        protobuf_codec().encode(text.encode())
    assert str(raised.value) == Facts(f"field {reason}")
    assert "hush" not in str(raised.value)


def test_protobuf_schema_may_be_a_descriptor_in_base64():
    schema = base64.b64encode(timestamp_pb2.DESCRIPTOR.serialized_pb).decode()
    codec = ProtobufCodec(resolved(schema, "PROTOBUF"), ignore_unknown=False)
    assert codec.encode(b'"1970-01-01T00:00:01Z"') == HEADER + b"\0\x08\x01"


AS_CONFLUENT_PRINTS_IT = """
syntax = "proto3";
package shop;
message Order {
  repeated .shop.Order.TagsEntry tags = 1;
  int32 size = 2 [(confluent.field_meta) = { params: [{ key: "connect.type", value: "int8" }] }];

  message TagsEntry {
    option map_entry = true;

    string key = 1;
    int32 value = 2;
  }
  message Note {}
}
"""


def test_protobuf_schema_in_the_forms_that_only_a_registry_takes():
    codec = ProtobufCodec(resolved(AS_CONFLUENT_PRINTS_IT, "PROTOBUF"), ignore_unknown=False)
    assert codec.encode(b'{"tags": {"a": 1}, "size": 2}') == HEADER + bytes.fromhex("00 0a05 0a0161 1001 1002")
    assert codec.named("Note").encode(b"{}") == HEADER + bytes([4, 0, 2])
    wrapper = resolved('syntax = "proto3"; import public "o";', "PROTOBUF", o=AS_CONFLUENT_PRINTS_IT)
    assert ProtobufCodec(wrapper, ignore_unknown=False).encode(b'{"size": 2}') == HEADER + b"\0\x10\x02"


def test_protobuf_schema_imports_google_s_common_types_without_a_reference():
    files = ["type/decimal", "type/interval", "type/phone_number", "type/localized_text", "api/field_behavior"]
    source = 'syntax = "proto3";' + "".join(f'import "google/{name}.proto";' for name in files)
    source += "message A { google.type.Decimal total = 1 [(google.api.field_behavior) = REQUIRED]; }"
    codec = ProtobufCodec(resolved(source, "PROTOBUF"), ignore_unknown=False)
    assert codec.encode(b'{"total": {"value": "1.5"}}') == HEADER + b"\0\x0a\x05\x0a\x031.5"


def test_protobuf_schema_cannot_import_a_local_file(tmp_path, monkeypatch):
    (tmp_path / "local.proto").write_text('syntax = "proto3";')
    monkeypatch.chdir(tmp_path)
    with pytest.raises(SchemaUnavailable, match=r"does not compile.*local\.proto"):
        ProtobufCodec(
            resolved('syntax = "proto3"; import "local.proto"; message A {}', "PROTOBUF"), ignore_unknown=False
        )


ORDER = {
    "type": "object",
    "required": ["id"],
    "additionalProperties": False,
    "properties": {
        "id": {"type": "integer", "maximum": 9007199254740992},
        "price": {"type": "number", "multipleOf": 0.01},
        "tags": {"additionalProperties": {"enum": ["a"]}},
        "items": {"items": {"properties": {"sku": {"type": "string"}}}},
        "remote": {"$ref": "other.json"},
    },
}


def test_json_schema_sends_the_payload_byte_for_byte():
    text = b'{ "id": 1.0,  "price": 123456789012345678901234567890.070 }'
    assert JsonSchemaCodec(resolved(ORDER, "JSON")).encode(text) == HEADER + text


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("{}", "field id: it is required, and missing"),
        ('{"id": 9007199254740993}', 'field id: it violates "maximum" of the schema'),
        ('{"id": 1, "price": 0.015}', 'field price: it violates "multipleOf" of the schema'),
        ('{"id": 1, "tags": {"hush": "hush"}}', 'field tags.*: it violates "enum" of the schema'),
        ('{"id": 1, "items": [{"sku": 4711}]}', "field items[0].sku: expected string, got a number"),
        ('{"id": 1, "coupon": "hush"}', "field coupon: ... no such field"),
        ('"hush"', "expected object, got a string"),
    ],
)
def test_json_schema_mismatch_names_the_field(text, reason):
    with pytest.raises(Mismatch) as raised:
        JsonSchemaCodec(resolved(ORDER, "JSON")).encode(text.encode())
    assert str(raised.value) == Facts(reason)
    assert "hush" not in str(raised.value)


def test_json_schema_reference_outside_the_registry_is_the_schema_s_fault():
    with pytest.raises(SchemaUnavailable, match=r"other\.json is not among its references"):
        JsonSchemaCodec(resolved(ORDER, "JSON")).encode(b'{"id": 1, "remote": 1}')


def fits(schema, value, **references):
    try:
        return bool(JsonSchemaCodec(resolved(schema, "JSON", **references)).encode(json.dumps(value).encode()))
    except Mismatch:
        return False


@pytest.mark.parametrize(
    ("pattern", "good", "bad"),
    [
        (r"^\p{L}+$", "Zoë", "Z0e"),
        (r"^(?<year>\d{4})-\k<year>$", "2026-2026", "2026-2027"),
        (r"^\d+$", "42", "٤٢"),
        (r"^\w+$", "zoe", "zoë"),
        (r"^[a-z]+$", "abc", "abc\n"),
        (r"^.$", "😀", "\r"),
        (r"^.$", "\ud800", "ab"),
        (r"^[^]\cJ$", "a\n", "aJ"),
        # Java takes these, and ECMAScript's Unicode mode does not.
        (r"^[\p{L}\_\'\ ]+\@$", "d'é _@", "1@"),
        (r"^[\w-.]+\\-$", "a-b.c\\-", "a,b\\-"),
        (r"(?i)^\p{L}b$", "éB", "1b"),
        (r"\A(?P<a>\d)\Z", "1", "٤"),
        (r"^\${a}$", "${a}", "a"),
    ],
)
def test_json_schema_pattern_is_ecmascript(pattern, good, bad):
    assert (fits({"pattern": pattern}, good), fits({"pattern": pattern}, bad)) == (True, False)


@pytest.mark.parametrize(
    ("draft", "keyword"),
    [
        ("http://json-schema.org/draft-07/schema#", "additionalProperties"),
        ("https://json-schema.org/draft/2019-09/schema", "unevaluatedProperties"),
        ("https://json-schema.org/draft/2020-12/schema", "unevaluatedProperties"),
    ],
)
def test_json_schema_patterns_of_names_are_ecmascript_in_a_reference_too(draft, keyword):
    names = {"$schema": draft, "patternProperties": {r"^\p{Lu}$": {"type": "integer"}}, keyword: False}
    found = [fits({"$ref": "names"}, value, names=names) for value in ({"É": 1}, {"É": "1"}, {"é": 1})]
    assert found == [True, False, False]


def test_other_users_of_jsonschema_keep_python_s_patterns():
    assert jsonschema.Draft7Validator({"pattern": r"^\d$"}).is_valid("٤")


def test_json_schema_with_an_invalid_pattern_is_unusable():
    with pytest.raises(SchemaUnavailable, match=r"pattern \(a"):
        fits({"properties": {"a": {"pattern": "(a"}}}, {})


@pytest.mark.parametrize("root_id", [None, "http://127.0.0.1:1/shop/order.json", "urn:shop:order", "shop/order.json"])
@pytest.mark.parametrize("name", ["address.json", "./address.json", "../common/address.json"])
@pytest.mark.parametrize("own_id", [None, "http://127.0.0.1:1/other/address.json"])
def test_json_schema_reference_is_relative_to_the_document_that_uses_it(root_id, name, own_id):
    root = {"properties": {"to": {"$ref": name}}} | ({"$id": root_id} if root_id else {})
    address = {"properties": {"zip": {"$ref": "zip.json#/definitions/zip"}}} | ({"$id": own_id} if own_id else {})
    references = {"zip.json": {"definitions": {"zip": {"type": "string"}}}, name: address}
    assert [fits(root, {"to": {"zip": code}}, **references) for code in ("1", 1)] == [True, False]
