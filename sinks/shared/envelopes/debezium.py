"""Messages as Debezium's outbox event router sends them to Kafka, so that its consumers need no change.
docs/sinks/envelopes.md lists the parts of a record.

The converters are Kafka Connect's: `StringConverter`, and `JsonConverter` without and with schemas. A body goes out as
it is, as by Debezium's `BinaryDataConverter`, or in base64 inside of JSON.

Source: Debezium 3.6.1, `io.debezium.transforms.outbox.EventRouterDelegate`; the tests run it.
"""

import base64
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache
from typing import Final, Literal

from sinks.base import Message, Unsendable
from sinks.references import REFERENCE, reference_of
from sinks.shared.envelopes import Enveloped
from sinks.shared.envelopes.debezium_headers import ColumnType, encode
from sinks.template import Template, TemplateError
from sinks.wire import json_text

Converter = Literal["string", "json", "json-schema"]

TOPIC: Final = Template("outbox.event.{header.aggregatetype}")
"""The topic that Debezium's event router uses by default (its setting `route.topic.replacement`)."""

# These schemas match the table in Debezium's documentation, where only the payload column is nullable.
_KEY_SCHEMA = '{"type":"string","optional":false}'
_JSON_SCHEMA = '{"type":"string","optional":true,"name":"io.debezium.data.Json","version":1}'
_BYTES_SCHEMA = '{"type":"bytes","optional":true}'


@dataclass(frozen=True, slots=True)
class Debezium:
    """Wraps messages as Debezium's event router does. `headers` has a template for each extra header; a header whose
    template finds nothing in a message is sent without a value."""

    sink: str
    headers: Mapping[str, Template]
    key_converter: Converter = "string"
    value_converter: Converter = "string"
    key_schema: str | None = None
    value_schema: str | None = None
    """Kafka Connect's schemas of the two columns, as JSON. None stands for the table of Debezium's documentation."""
    tombstone_on_empty_payload: bool = False
    header_types: Mapping[str, ColumnType] = field(default_factory=dict)
    """The type of the column behind a header of the message, by the name of that column."""

    def wrap(self, message: Message, *, tombstone: bool = False) -> Enveloped:
        """Return the message as a Debezium record. A `tombstone` has no value, which makes a compacted topic drop its
        key."""
        tombstone = tombstone or (self.tombstone_on_empty_payload and not message.data)
        key = None if message.key is None else _convert(self.key_converter, message.key, self.key_schema or _KEY_SCHEMA)
        headers: list[tuple[str, str | None]] = [] if "id" in self.headers else [("id", str(message.message_id))]
        encoded_message = self._with_encoded_headers(message) if self.header_types else message
        headers += [(name, self._render(template, encoded_message)) for name, template in self.headers.items()]
        if reference := reference_of(message):
            headers.append((REFERENCE, reference))
        return Enveloped(key, None if tombstone else self._value(message), headers)

    def _with_encoded_headers(self, message: Message) -> Message:
        headers = dict(message.headers)
        for name, column_type in self.header_types.items():
            try:
                if headers.get(name) is not None:
                    headers[name] = encode(headers[name], column_type)
            except ValueError, ArithmeticError, RecursionError:
                raise Unsendable(f'header "{name}" is not a valid {column_type}, as header_types says') from None
        return message._replace(headers=headers)

    def _render(self, template: Template, message: Message) -> str | None:
        try:
            text = "".join(piece for piece, _ in template.pieces(message, self.sink))
            # An empty text becomes null unless `header_types` lists its column, so that the records of sinks without
            # that setting do not change.
            return text if text or any(f"header.{name}" in template.places for name in self.header_types) else None
        except TemplateError:
            return None

    def _value(self, message: Message) -> bytes | None:
        converter = self.value_converter
        if not message.data:
            return _convert(converter, None, self.value_schema or _JSON_SCHEMA)
        if converter == "string":
            return message.data
        schema = self.value_schema or (_BYTES_SCHEMA if message.payload is None else _JSON_SCHEMA)
        if _type_of(schema) == "bytes":
            return _convert(converter, base64.b64encode(message.data).decode(), schema)
        return _convert(converter, message.data.decode(errors="replace"), schema)


@cache
def _type_of(schema: str) -> str:
    return str(json.loads(schema)["type"])


def _convert(converter: Converter, text: str | None, schema: str) -> bytes | None:
    if converter == "string":
        return None if text is None else text.encode()
    is_number = _type_of(schema).startswith("int") and _INTEGER.fullmatch(text or "")
    if text is None:
        quoted = "null"
    elif is_number:
        quoted = text
    else:
        quoted = _quoted(text)
    return (quoted if converter == "json" else f'{{"schema":{schema},"payload":{quoted}}}').encode()


_INTEGER = re.compile(r"-?(0|[1-9][0-9]*)")
_JACKSON_DIFFERS = re.compile(r"\\u00|[\U00010000-\U0010ffff]")
_CHARACTER = re.compile(r"\\(?:u00([01][a-f])|.)|([\U00010000-\U0010ffff])")


def _quoted(text: str) -> str:
    """Return `text` as a JSON string, byte for byte as Jackson writes it."""
    quoted = json_text(text)
    return _CHARACTER.sub(_as_jackson, quoted) if _JACKSON_DIFFERS.search(quoted) else quoted


def _as_jackson(match: re.Match[str]) -> str:
    """Write a control escape in upper case, and a character above U+FFFF as a surrogate pair. Keep other escapes."""
    control_digits, wide_character = match.groups()
    if control_digits:
        return f"\\u00{control_digits.upper()}"
    if wide_character:
        high, low = divmod(ord(wide_character) - 0x10000, 0x400)
        return f"\\u{0xD800 + high:X}\\u{0xDC00 + low:X}"
    return match[0]
