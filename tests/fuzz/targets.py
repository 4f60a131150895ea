"""The parsers under test. A target takes any bytes, and raises unless the result is right or the error is documented.

This module does not need atheris, so `make test` can run each target on its examples.
"""

import io
import json
import re
import tempfile
import tomllib
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch
from urllib.parse import unquote, urlsplit
from uuid import UUID

import fastavro
from google.protobuf import json_format

from relay.adopt.libraries.ruby import ruby_yaml
from relay.commands import lines
from relay.commands.times import parse_time
from relay.config import interpolation
from relay.config.dashboard import read_dashboard
from relay.config.load import load
from relay.config.rate_limits import parse_rate
from relay.config.watchdog import read_watchdog
from relay.errors import ConfigError, InvalidMessage
from relay.write import json_text
from sinks import quantities
from sinks.base import Message
from sinks.kafka.schema_registry.avro import AvroCodec
from sinks.kafka.schema_registry.json_schema import JsonSchemaCodec
from sinks.kafka.schema_registry.values import Mismatch
from sinks.template import Template, TemplateError
from tests.fuzz import examples
from tests.harness.kafka_schemas import HEADER, protobuf_codec, resolved


class Target(NamedTuple):
    check: Callable[[bytes], None]
    examples: list[bytes]
    """The inputs from which the fuzzer starts."""
    words: list[str]
    """Pieces that it inserts, besides the words of the examples."""


def text_of(data):
    """Invalid bytes become surrogates, as they do in arguments and environment variables."""
    return data.decode(errors="surrogateescape")


@cache
def _folder():
    return tempfile.TemporaryDirectory(prefix="relay-fuzz-")


def _secret_file(path, _):
    """Stands in for the file system, so that no input makes the fuzzer read a file of this machine."""
    if str(path) != "secret":
        raise FileNotFoundError(2, "No such file or directory")
    return "p@ss word\n"


def configuration(data):
    """A file, and after a line `---` variables. Client libraries are not built: they would get random addresses."""
    document, _, variables = data.partition(b"\n---\n")
    env = dict(line.partition("=")[::2] for line in text_of(variables).replace("\0", "").split("\n"))
    file = Path(_folder().name) / "relay.toml"
    file.write_bytes(document)
    try:
        with patch.object(interpolation, "read_text", _secret_file):
            sources = load(file, {"RELAY_DATABASE_URL": "postgresql://db/app", **env}, brokers=False).sources
            sources.checked((read_watchdog(sources), read_dashboard(sources)))
    except ConfigError as error:
        problems = error.problems
        assert problems, "an error that names no problem"


def references(data):
    """A string, and after a line break the value of `${A}`, which must also survive as the password of a URL."""
    text, _, value = text_of(data).partition("\n")
    env = {"A": value}

    def expand(text):
        return interpolation.interpolate(text, lambda name, _: interpolation.look_up(name, env), ("database", "url"))

    with suppress(interpolation.BadReference), patch.object(interpolation, "read_text", _secret_file):
        assert expand(text.replace("${", "$${")) == text
        url = urlsplit(expand("postgresql://me:${A}@db/app"))
        assert (unquote(url.password, errors="surrogateescape"), url.hostname) == (interpolation.trimmed(value), "db")
        expand(text)


def _parsed(parse, value):
    """Return the result, or None after an error of ours, which goes on from the word "expected"."""
    try:
        return parse(value)
    except ValueError as error:
        if type(error) is not ValueError or not re.match(r"an? |.* clocks change", str(error)):
            raise
        return None


def amounts(data):
    """A duration, size, rate or time. Durations and sizes are read back from the form in which they are printed."""
    text = text_of(data)
    values = [text]
    if re.fullmatch(r"[-+0-9a-fnxoi._]+", text):
        with suppress(ValueError):
            values.append(tomllib.loads(f"a = {text}")["a"])
    for value in values:
        if (seconds := _parsed(quantities.parse_duration, value)) is not None:
            assert 0 <= seconds <= quantities.LONGEST
            assert quantities.parse_duration(quantities.format_duration(seconds)) == seconds
        if (size := _parsed(quantities.parse_size, value)) is not None:
            assert quantities.parse_size(quantities.format_size(size)) == size
        quantities.ambiguity(value)
        _parsed(parse_rate, value)
    _parsed(partial(parse_time, future=len(text) % 2 == 0), text)


HEADERS = {"a": "text", "n": 1, "f": 1e22, "t": True, "l": [1], "o": {}, "e": "", "z": None}


def template(data):
    text = text_of(data)
    if text:
        assert Template(text.replace("{", "{{").replace("}", "}}")).constant == text
    if found := _parsed(Template, text):
        found.example()
        message = Message(1, "kind", "key" if len(text) % 2 else None, None, None, HEADERS, UUID(int=1), 1, 0)
        with suppress(TemplateError):
            assert found.render(message, "s") == "".join(piece for piece, _ in found.pieces(message, "s"))


def yaml(data):
    """What is read must be JSON that PostgreSQL can receive. A low limit of the depth lets short inputs reach it."""
    text = text_of(data)
    ruby_yaml.class_of(text)
    with suppress(ruby_yaml.Unreadable), patch.object(ruby_yaml, "DEEPEST", 4):
        found = ruby_yaml.read_object(text if text.startswith("---") else f"--- !ruby/object:A\n{text}", "A")
        json.dumps(found.attributes, allow_nan=False, ensure_ascii=False).encode()
        assert _depth(found.attributes) <= 4


def _depth(value):
    if not isinstance(value, (dict, list)):
        return 0
    return 1 + max(map(_depth, value.values() if isinstance(value, dict) else value), default=0)


def _is_accepted(value):
    try:
        json_text.json_text(value, "payload").encode()
    except InvalidMessage:
        return False
    return True


def raw_json(data):
    """The reader of long texts must agree with that of short ones, and what they accept is accepted as a value."""
    text = json_text.RawJson(text_of(data))
    is_accepted = _is_accepted(text)
    with patch.object(json_text, "_LONGEST_PARSED_WHOLE", -1):
        assert _is_accepted(text) == is_accepted or text.count("[") + text.count("{") > 300
    with suppress(ValueError, RecursionError):
        assert _is_accepted(json.loads(text)) or not is_accepted


def _lines(data, size):
    splitter = lines._Splitter()
    chunks = [*(data[at : at + size] for at in range(0, len(data), size)), b""]
    try:
        return [line for chunk in chunks for line in splitter.feed(chunk)]
    except lines.BadLine:
        return None


def line_input(data):
    """The first byte gives the size of the reads from the pipe, which must make no difference."""
    size, data = 1 + sum(data[:1]) % 8, data[1:]
    found = _lines(data, len(data) + 1)
    assert _lines(data, size) == found
    assert not any(re.search("[\r\n]", line.text) or not line.text.encode() for line in found or ())


def _encoded(codec, data):
    """Return a payload's bytes behind the schema's id, or None if it does not fit.

    `NAME=TEXT` stands for an object with one string, since few changes of bytes would leave valid JSON. Errors other
    than these two reach the user as "the serializer refused it", without the field.
    """
    if found := re.fullmatch(r"(\w+)=(.*)", text_of(data), re.DOTALL):
        data = json.dumps({found[1]: found[2]}).encode()
    try:
        encoded = codec.encode(data)
    except (Mismatch, RecursionError) as error:
        str(error).encode()
        return None
    assert encoded.startswith(HEADER)
    return encoded[len(HEADER) :]


@cache
def _avro():
    # Without its logical types: Avro has dates that Python has not.
    plain = json.loads(json.dumps(examples.AVRO).replace("logicalType", "doc"))
    return AvroCodec(resolved(examples.AVRO, "AVRO"), ignore_unknown=False), fastavro.parse_schema(plain)


def avro(data):
    codec, schema = _avro()
    if (encoded := _encoded(codec, data)) is not None:
        fastavro.schemaless_reader(stream := io.BytesIO(encoded), schema)
        assert stream.read() == b""


def protobuf(data):
    """A consumer must be able to parse the message, and to print it. The first byte is the index of its type."""
    codec = protobuf_codec()
    # How deep a message may be is a setting of the consumer: 100 levels by default, and three for each of a `Struct`.
    if (encoded := _encoded(codec, data)) is not None and data.count(b"{") + data.count(b"[") < 30:
        message = codec._class.FromString(encoded[1:])
        # The sink takes underscores in a mask, as Java does. Python parses such a mask, but prints only snake case.
        if any(re.search(r"_(?![a-z])", path) for path in message.mask.paths):
            message.ClearField("mask")
        json_format.MessageToDict(message, descriptor_pool=codec._pool)


@cache
def _json_schema():
    return JsonSchemaCodec(resolved(examples.JSON_SCHEMA, "JSON"))


def json_schema(data):
    if (encoded := _encoded(_json_schema(), data)) is not None:
        assert encoded == data or not data.startswith(b"{")


TARGETS = {
    "configuration": Target(configuration, examples.configurations(), examples.TOML_WORDS),
    "interpolation": Target(references, examples.REFERENCES, ["${A}", "$${", "${file:", "://", "jdbc:"]),
    "quantities": Target(amounts, examples.QUANTITIES, examples.QUANTITY_WORDS),
    "template": Target(template, examples.TEMPLATES, ["{{", "}}", "{header.", "{key:"]),
    "ruby_yaml": Target(yaml, examples.YAML, examples.YAML_WORDS),
    "json_text": Target(raw_json, examples.JSON, examples.JSON_WORDS),
    "lines": Target(line_input, examples.LINES, ["\r\n", "\ufeff", "😀"]),
    "avro": Target(avro, examples.AVRO_PAYLOADS, examples.JSON_WORDS),
    "protobuf": Target(protobuf, examples.PROTOBUF_PAYLOADS, examples.JSON_WORDS),
    "json_schema": Target(json_schema, examples.JSON_SCHEMA_PAYLOADS, examples.JSON_WORDS),
}
