"""The encoders accept what Apache Avro's Java library and protobuf-java accept, and those read the same value back.

All tests share one JVM. The cases are seeded.
"""

import json
import subprocess
import sys
from collections import Counter
from random import Random

import pytest

from sinks.kafka.schema_registry.avro import AvroCodec
from sinks.kafka.schema_registry.protobuf import ProtobufCodec
from sinks.kafka.schema_registry.values import Ambiguous, Mismatch
from tests.harness.kafka_schemas import ID, MICROS, MONEY, logical, record, resolved
from tests.integration.formats.avro_cases import Generator
from tests.servers.java_formats import run_java_formats


@pytest.fixture(scope="module")
def java():
    with run_java_formats() as ask:
        yield ask


def encoded(codec, text):
    """The record, or None if the payload does not fit."""
    try:
        return codec.encode(text.encode())
    except Mismatch:
        return None


def avro_codec(text):
    return AvroCodec(resolved(text, "AVRO"), ignore_unknown=False)


def check_generated_avro(java, seeds):
    counts = Counter()
    for seed in seeds:
        schema, make = Generator(Random(seed)).type()
        codec = avro_codec(text := json.dumps(schema))
        for value in (make() for _ in range(4)):
            for payload in (value.wrapped, value.plain):
                try:
                    ours = codec.encode(json.dumps(payload).encode())
                except Ambiguous as error:
                    # A wrapper such as {"int": 1} may be a map too.
                    assert payload is value.plain or " and map" in str(error), seed  # noqa: PT017
                    counts["ambiguous"] += 1
                    continue
                answer = java(schema=text, json=json.dumps(value.avro), record=ours)
                assert answer.keys() == {"schema", "meant", "read", "shown"}, (seed, answer)
                assert json.loads(answer["read"]) == json.loads(answer["meant"]), (seed, payload)
                counts["same"] += 1
    assert 0 < counts["ambiguous"] < counts["same"] / 20


INVOICE = record("Invoice", buyer="Party", seller=record("Party", id="int"))
UNUSUAL_AVRO = [
    # The schema, a payload, and what Java shows of the record.
    (MONEY, "-19.9", "-19.90"),
    (logical("bytes", "decimal", precision=2**31 - 1), "1e30", "1" + "0" * 30),
    (logical("fixed", "decimal", name="F", size=2, precision=4, scale=1), "-999.9", "-999.9"),
    (logical("bytes", "big-decimal"), "1" * 200 + ".25", "1" * 200 + ".25"),
    (MICROS, '"1969-12-31 23:59:59.000001+01"', "1969-12-31T22:59:59.000001Z"),
    (logical("long", "timestamp-nanos"), '"2026-01-31T12:00:00.000000001Z"', "2026-01-31T12:00:00.000000001Z"),
    (logical("long", "local-timestamp-millis"), '"2026-01-31T12:00:01.5"', "2026-01-31T12:00:01.500"),
    (logical("int", "date"), '"0001-01-01"', "0001-01-01"),
    (logical("long", "time-micros"), '"23:59:59.999999"', "23:59:59.999999"),
    (logical("fixed", "uuid", name="F", size=16), f'"{ID}"', ID),
    ("float", "-122.419416", "-122.41942"),
    ("double", "3.3333333333333333", "3.3333333333333335"),
    ("float", "3.4028235e38", "3.4028235E38"),
    # The specification says to ignore a logical type that is unknown or invalid.
    (record(x=logical("bytes", "decimal", scale=2)), '{"x": "YQ=="}', '{"x": "a"}'),
    (record(x=logical("bytes", "decimal", precision="4")), '{"x": "YQ=="}', '{"x": "a"}'),
    (record(x=logical("bytes", "decimal", precision=1, scale=2)), '{"x": "YQ=="}', '{"x": "a"}'),
    (logical("fixed", "decimal", name="F", size=1, precision=3), '"YQ=="', "[97]"),
    (logical("string", "decimal", precision=4), '"1.5"', "1.5"),
    (logical("long", "time-millis"), "86400000", "86400000"),
    (logical("int", "timestamp-millis"), "5", "5"),
    (logical("long", "unheard-of"), "5", "5"),
    (logical("long", 5), "5", "5"),
    # Names
    (INVOICE, '{"buyer": {"id": 1}, "seller": {"id": 2}}', '{"buyer": {"id": 1}, "seller": {"id": 2}}'),
    (record("a.R", x=record("B") | {"namespace": ""}, y="B"), '{"x": {}, "y": {}}', '{"x": {}, "y": {}}'),
    (record("Größe", **{"a-b": "int"}), '{"a-b": 1}', '{"a-b": 1}'),
    (record(x="int") | {"type": "error"}, '{"x": 1}', '{"x": 1}'),
    ('/* a comment */ {"type": "int", // another\n "doc": "http://a/*b*/"}', "1", "1"),
    # Defaults
    (record(x=[{"type": "null"}, "int"]), "{}", '{"x": null}'),
    (record() | {"fields": [{"name": "x", "type": "string", "default": None}]}, '{"x": "a"}', '{"x": "a"}'),
    (record() | {"fields": [{"name": "x", "type": ["null", "int"], "default": "null"}]}, "{}", '{"x": null}'),
    (record() | {"fields": [{"name": "x", "type": ["int", "string"], "default": "a"}]}, "{}", '{"x": "a"}'),
    (record() | {"fields": [{"name": "x", "type": "double", "default": "NaN"}]}, "{}", '{"x": "NaN"}'),
]


def check_unusual_avro(java):
    for schema, payload, shown in UNUSUAL_AVRO:
        text = schema if isinstance(schema, str) and "{" in schema else json.dumps(schema)
        answer = java(schema=text, record=avro_codec(text).encode(payload.encode()))
        assert answer.get("shown") == shown, (text, answer)


INTEGERS = ["int32", "int64", "uint32", "uint64", "sint32", "sint64", "fixed32", "fixed64", "sfixed32", "sfixed64"]
WELL_KNOWN = {
    "any": ["Any"], "duration": ["Duration"], "empty": ["Empty"], "field_mask": ["FieldMask"],
    "struct": ["Struct", "Value", "ListValue", "NullValue"], "timestamp": ["Timestamp"],
    "wrappers": ["Int64Value", "UInt32Value", "FloatValue", "BoolValue", "StringValue", "BytesValue"],
}  # fmt: skip
TYPES = [*INTEGERS, "float", "double", "bool", "string", "bytes", "State", "Item"]
TYPES += [f"google.protobuf.{name}" for names in WELL_KNOWN.values() for name in names]
INEXACT = ["9007199254740993", "-9223372036854775809", "9223372036854775807", "18446744073709551615"]
TOO_PRECISE = ['"2026-01-31T12:00:00.1234567891Z"', '"0.0000000001s"']
VALUES = [
    "null", "true", "0", "1", "-1", "7", "1.0", "1e2", "1.5", "-122.419416", "3.3333333333333333", "16777217", "1e-400",
    "2147483647", "2147483648", "-2147483649", "4294967296", "3.4028235e38", "1e39", "1e400", *INEXACT,
    '""', '"1"', '"-7"', '"1e2"', '"1.5"', '"9007199254740993"', '"NaN"', '"-Infinity"', '"true"', '"PAID"', '"zoë 😀"',
    '"/w=="', '"_w"', '"NULL_VALUE"', '"2026-01-31T12:00:00.5+01:00"', '"0001-01-01T00:00:00Z"', '"-1.5s"', '"3s"',
    *TOO_PRECISE, '"orderId,gift.sku"', '"order_id,"', "{}", "[]", '[1, null, "a"]', '{"sku": "a"}', '{"sku": null}',
    '{"@type": "type.googleapis.com/shop.Item", "sku": "a"}', '{"@type": "a/google.protobuf.Duration", "value": "1s"}',
]  # fmt: skip


def is_deliberate(kind, text):
    """Whether we refuse on purpose what Java takes."""
    kind, value = kind.removeprefix("google.protobuf."), json.loads(text)
    if kind in {"string", "StringValue", "bytes", "BytesValue", "FieldMask"} and not isinstance(value, str):
        return True  # The JSON mapping does not allow this, and Java makes a text of it.
    if kind in {"bool", "BoolValue"}:
        return text == '"true"'
    return text in TOO_PRECISE or (kind == "Value" and text in [*INEXACT, "1e400"])


def protobuf_source(random, syntax, messages):
    """A file with random messages. Also each message's fields: the name, the type, and the JSON around a value."""
    single = "optional" if syntax == "proto2" else ""
    shapes = [
        (f"{single} TYPE FIELD;", "%s"), ("optional TYPE FIELD;", "%s"), ("repeated TYPE FIELD;", "[%s]"),
        ("oneof oNUMBER { TYPE FIELD; }", "%s"), ("map<string, TYPE> FIELD;", '{"é": %s}'),
        ("map<sint64, TYPE> FIELD;", '{"-5": %s}'), ("map<bool, TYPE> FIELD;", '{"true": %s}'),
    ]  # fmt: skip
    lines = [f'syntax = "{syntax}"; package shop;', *(f'import "google/protobuf/{one}.proto";' for one in WELL_KNOWN)]
    lines += [f"message Item {{ {single} string sku = 1; }} enum State {{ NEW = 0; PAID = 1; }}"]
    found = {}
    for number in random.sample(range(messages), messages):
        fields, body = [], ""
        for at, kind in enumerate(random.sample(TYPES, len(TYPES)), 1):
            declaration, around = random.choice(shapes)
            body += declaration.replace("TYPE", kind).replace("FIELD", f"the_f{at} = {at}").replace("NUMBER", str(at))
            fields.append((random.choice([f"the_f{at}", f"theF{at}"]), kind, around))
        nested = random.random() < 0.5
        lines.append(f"message M{number} {{ {f'message Other {{}} message Inner {{ {body} }}' if nested else body} }}")
        found[f"shop.M{number}" + ".Inner" * nested] = fields
    return "\n".join(lines), found


def check_generated_protobuf(java, folder, syntax, messages):
    source, types = protobuf_source(Random(syntax), syntax, messages)
    (folder / "shop.proto").write_text(source)
    protoc = [sys.executable, "-m", "grpc_tools.protoc", "-I.", "--include_imports", "-ofiles", "shop.proto"]
    subprocess.run(protoc, cwd=folder, check=True)
    java(files=(folder / "files").read_bytes())
    whole, differences = ProtobufCodec(resolved(source, "PROTOBUF"), ignore_unknown=False), set()
    for name, fields in types.items():
        codec, accepted = whole.named(name), {}
        for field, kind, around in fields:
            for value in VALUES:
                member = f'"{field}": {around % value}'
                ours = encoded(codec, f"{{{member}}}")
                answer = java(type=name, json=f"{{{member}}}", record=ours)
                if ours is not None and answer["same"]:
                    accepted.setdefault(field, []).append(member)
                elif "read_error" in answer or ("meant" in answer and (ours or not is_deliberate(kind, value))):
                    differences.add((kind, around % value, "other value" if ours else "refused"))
        assert len(accepted) == len(fields)
        text = "{" + ",".join(map(Random(name).choice, accepted.values())) + "}"
        assert java(type=name, json=text, record=codec.encode(text.encode()))["same"], text
    assert not differences, "\n".join(map(str, sorted(differences)))


def test_java_reads_what_was_meant(java, tmp_path):
    """One test, because each process of a parallel run would start its own JVM."""
    check_unusual_avro(java)
    check_generated_avro(java, range(100))
    check_generated_protobuf(java, tmp_path, "proto3", 1)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_java_reads_what_was_meant_in_more_cases(java, tmp_path):
    check_generated_avro(java, range(100, 3000))
    for syntax in ("proto2", "proto3"):
        check_generated_protobuf(java, tmp_path, syntax, 12)
