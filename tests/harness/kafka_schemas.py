"""Avro and Protobuf schemas for tests of Kafka's formats, resolved without a registry."""

import json
from functools import cache

from confluent_kafka.schema_registry import RegisteredSchema, Schema

from sinks.kafka.schema_registry.protobuf import ProtobufCodec
from sinks.kafka.schema_registry.registry import ResolvedSchema

HEADER = b"\0\0\0\0\x07"
ID = "0b5f6c1e-8a51-4a57-9f0e-3d2f1c7a9b10"
PROTO = """
syntax = "proto3";
package shop;
import "google/protobuf/any.proto";
import "google/protobuf/duration.proto";
import "google/protobuf/field_mask.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
import "confluent/type/decimal.proto";
message Order {
  enum State { NEW = 0; PAID = 1; }
  int64 order_id = 1; uint32 count = 2; float ratio = 3; State state = 4; bytes data = 5;
  repeated Item items = 6; map<string, int32> tags = 7; map<int32, Item> by_id = 8; repeated double sizes = 9;
  oneof payment { string card = 10; string iban = 11; }
  google.protobuf.Timestamp at = 12; google.protobuf.Duration took = 13; google.protobuf.Struct extra = 14;
  google.protobuf.Int64Value limit = 15; google.protobuf.Any detail = 16; confluent.type.Decimal total = 17;
  Item gift = 18; google.protobuf.FieldMask mask = 19;
}
message Item { string sku = 1; }
message Account {}
"""


def resolved(schema, kind, **references):
    def parsed(one):
        return Schema(
            one if isinstance(one, str) and (kind == "PROTOBUF" or not one.isalpha()) else json.dumps(one), kind
        )

    found = ResolvedSchema(RegisteredSchema(subject="s", version=1, schema_id=7, guid=None, schema=parsed(schema)))
    found.references = {name: parsed(one) for name, one in references.items()}
    return found


def record(name="R", /, **fields):
    return {"type": "record", "name": name, "fields": [{"name": one, "type": kind} for one, kind in fields.items()]}


def logical(kind, name, /, **more):
    return {"type": kind, "logicalType": name, **more}


MONEY = logical("bytes", "decimal", precision=6, scale=2)
MILLIS, MICROS = logical("long", "timestamp-millis"), logical("long", "timestamp-micros")


@cache
def protobuf_codec():
    return ProtobufCodec(resolved(PROTO, "PROTOBUF"), ignore_unknown=False)
