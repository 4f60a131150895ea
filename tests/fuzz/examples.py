"""The inputs from which the fuzzer starts, the words that it inserts, and the schemas of the encoders."""

import json
import re
from pathlib import Path

from tests.harness.kafka_schemas import ID, logical, record

DOCS = Path(__file__).parents[2] / "docs"


def _bytes(*texts):
    return [text.encode() for text in texts]


def _payloads(**fields):
    """One payload for each field, in the short form for a string."""
    pairs = fields.items()
    return _bytes(*(f"{name}={one}" if isinstance(one, str) else json.dumps({name: one}) for name, one in pairs))


def configurations():
    """Each TOML example of the manual, and overrides from the environment."""
    pages = (page.read_text() for page in sorted(DOCS.rglob("*.md")))
    manual = [block for page in pages for block in re.findall(r"^```toml\n(.*?)^```", page, re.DOTALL | re.MULTILINE)]
    sink = '[sinks.a]\ntype = "memory"\n[[routes]]\nkind = "*"\nsink = "a"\n---\n'
    variables = [
        "RELAY_SINKS__A__WORKERS=2\nRELAY_SINKS__A__BACKOFF__BASE=1s",
        'RELAY_ROUTES=[{ kind = "*", sink = "a" }]\nRELAY_ROUTES__0__SHARE=[0, 50]',
        'RELAY_SINKS={"b": {"type": "sidekiq", "url": "redis://:${A}@h/0"}}\nA=p@ss',
        "RELAY_DATABASE_URL=jdbc:postgresql://db:5432/app?user=me&password=${file:secret}",
        "RELAY_DATABASE_URL=host=db password='${A}'\nA=it's\nRELAY_LOG_LEVEL=debug\nRELAY_HTTP__ADDRESS=[::1]:80",
    ]
    return _bytes(*manual, *(sink + one for one in variables))


TOML_WORDS = ["= []", "= {}", "= 1e999", "= nan", "= -1", "= true", '= ""', "= 1979-05-27", "= 07:32:00", "= [[]]"]
TOML_WORDS += ["= [{}]", "\\u0000", "${A}", "${file:secret}", "\n---\n", "RELAY_", "__", "null", "\\ud800", "9" * 400]

REFERENCES = _bytes(
    "redis://me:${A}@h/${A}?a=${A}&${A}#${A}\np@/ss", "host=db password='${A}'\na'b", "${file:secret}\n"
)

QUANTITIES = _bytes(
    *("500ms", "1h 30m", "2 days, 1:30:00", "7.days", "P1DT2H3.5S", "1,500.5", "6M", "20260701", "1e3", "0x10", "inf"),
    *("256KiB", "1.5 MB", "500/s", "30k per minute", "100/10s", "now - 2h", "in 3 min", "@1796126400.5", "14:30Z"),
    *("2026-12-01", "2026/10/25 02:30 Europe/Berlin", "2026-01-31T12:00:00+02:00", "Tue, 01 Dec 2026 12:00:00 PM GMT"),
)
QUANTITY_WORDS = ["0001", "9999", "0" * 40, "9" * 40, "٣", "²", "µs", " ago", "+23:59", " UTC", "nan"]

TEMPLATES = _bytes("orders.{kind}", "{header.a:x}-{header.f}{header.l}", "{{{key:none}}}{sink}{message_id}")

YAML = _bytes(
    "--- !ruby/object:A\na: &1\n  - 1\n  - -2.5e+10\n  - 'x'\n  - \"\\u00e9\"\nb: *1\nc: {d: ~, e: yes}\n",
    "a: !binary |-\n  w6k=\nb: !ruby/hash:ActiveSupport::HashWithIndifferentAccess\n  c: ! 1\n",
    "a: 2026-02-30\nb: 2026-13-31 24:00:00 Z\nc: >\n  text\n? d\n: !!str 0x1F\n",
)
YAML_WORDS = [
    "&a ",
    "*a",
    "!binary ",
    "<<: ",
    "\\ud800",
    "\\0",
    "\\U",
    "%TAG ! ",
    "!%ff ",
    "\n...\n",
    "é",
    "1:30",
    ".inf",
]

JSON = _bytes('{"a": [1, -2.5e10, true, null], "b": {"c": "\\ud83d\\ude00 é\\n"}}', "[[], {}]", '""')
JSON_WORDS = ["\\u0000", "\\ud800", "1e400", "1e-400", "-0.0", "NaN", "Infinity", "null", "true", "[]", "{}", "9" * 40]
JSON_WORDS += ["e999999999", "0001-01-01", "9999-12-31", "+23:59", "\\x", "é", "٣", "[" * 50]

LINES = [b"\0" + "[1]\r\n\n é \r\ufeff[2]\n😀".encode(codec) for codec in ("utf-8", "utf-8-sig", "utf-16", "utf-32")]

TIME = "2026-01-31T12:00:00.123+01:00"
FIXED = {"type": "fixed", "size": 16}
_AVRO_FIELDS = {
    "int": ("int", 1),
    "long": ("long", -(2**40)),
    "float": ("float", 0.5),
    "double": ("double", 1.25e30),
    "string": ("string", "é"),
    "bytes": ("bytes", "w6k="),
    "fixed": ({"type": "fixed", "name": "F", "size": 2}, "\\x00ff"),
    "enum": ({"type": "enum", "name": "E", "symbols": ["A", "B"]}, "A"),
    "decimal": (logical("bytes", "decimal", precision=6, scale=2), "19.90"),
    "wide": (FIXED | {"name": "W", "logicalType": "decimal", "precision": 38, "scale": 9}, -1.5),
    "uuid": (logical("string", "uuid"), ID),
    "id": (FIXED | {"name": "U", "logicalType": "uuid"}, ID),
    "date": (logical("int", "date"), "2026-01-31"),
    "time": (logical("int", "time-millis"), "12:00:00.5"),
    "at": (logical("long", "timestamp-micros"), TIME),
    "nanos": (logical("long", "timestamp-nanos"), TIME),
    "local": (logical("long", "local-timestamp-millis"), "2026-01-31 12:00"),
    "map": ({"type": "map", "values": ["boolean", "long", "double", "string"]}, {"a": 1, "b": "c", "d": True}),
    "array": ({"type": "array", "items": ["R", record("S", b="int")]}, [{"b": 1}, {"int": 2}]),
}
AVRO = record(**{name: ["null", kind] for name, (kind, _) in _AVRO_FIELDS.items()})
AVRO_PAYLOADS = _payloads(**{name: value for name, (_, value) in _AVRO_FIELDS.items()})

PROTOBUF_PAYLOADS = _payloads(
    orderId="9007199254740993", count=2, ratio=0.5, state="PAID", data="/wA=", items=[{"sku": "é"}], tags={"a": 1},
    by_id={"7": {"sku": "x"}}, sizes=[1.5, "NaN"], card="x", at=TIME, took="-1.5s", extra={"a": [1, None, {}, "b"]},
    limit=0, total="-19.90", mask="orderId,gift.sku", detail={"@type": "x/shop.Item", "sku": "y"},
) + _bytes('{"detail": {"@type": "google.protobuf.Duration", "value": "1s"}}')  # fmt: skip

JSON_SCHEMA = {
    "type": "object",
    "additionalProperties": False,
    "patternProperties": {"^x_": {"type": ["string", "null"], "maxLength": 5}},
    "properties": {
        "id": {"type": "integer", "minimum": -1, "maximum": 2**53, "multipleOf": 3},
        "price": {"type": "number", "multipleOf": 0.01, "exclusiveMinimum": 0},
        "code": {"type": "string", "pattern": "^[A-Z]{2}\\d*$"},
        "tags": {"type": "array", "uniqueItems": True, "contains": {"enum": ["a", 1.5, [1], {"b": None}]}},
        "map": {"propertyNames": {"minLength": 2}, "additionalProperties": False, "dependencies": {"a": ["b"]}},
        "pair": {"items": [{"const": 1}, False], "additionalItems": False},
        "one": {"oneOf": [{"required": ["a"]}, {"$ref": "#"}, {"not": {"type": "object"}}]},
        "next": {"$ref": "#"},
    },
}
JSON_SCHEMA_PAYLOADS = _payloads(
    id=3,
    price=19.9,
    code="DE1",
    tags=["a", 1.5, [1], {}],
    map={"aa": 1},
    pair=[1],
    one={"a": 1},
    next={"id": 0},
    x_a="b",
)
