"""Finds the setting that removes a difference, by trying the likely ones on all compared rows."""

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple, get_args

from sinks.base import Message, Unsendable
from sinks.kafka.client import KafkaRecord
from sinks.kafka.comparison.pairing import ConsumerRecord, Pair
from sinks.kafka.options import KafkaOptions
from sinks.shared.envelopes.debezium import Converter
from sinks.shared.envelopes.debezium_headers import ColumnType, encode
from sinks.template import Template

HEADER: Final = "header:"
_SCHEMA: Final = re.compile(rb'\{"schema":(\{[^{}]*\}),"payload":')

Changes = Mapping[str, Any]
"""New values for settings of the sink."""


class SinkModel(NamedTuple):
    """The settings and functions that predict which records a sink would send."""

    options: KafkaOptions
    partitioner: str
    record_of: Callable[[Message, KafkaOptions], KafkaRecord]
    is_compacted: Callable[[str], bool]

    def consumer_record(self, message: Message, changes: Changes | None = None) -> ConsumerRecord:
        """Return a message's record, without its partition. Raises `Unsendable`."""
        record = self.record_of(message, self.options.model_copy(update=changes) if changes else self.options)
        headers = [(name, value.encode() if isinstance(value, str) else value) for name, value in record.headers]
        return ConsumerRecord(record.topic, record.key, record.value, headers)


def part_of(record: ConsumerRecord, code: str) -> Any:
    """Return the topic, the key or the value of a record, or the list of the values of the header that `code` names."""
    if code.startswith(HEADER):
        return [value for name, value in record.headers if name == code.removeprefix(HEADER)]
    return getattr(record, code)


def columns_with(message: Message, text: str) -> Iterator[tuple[str, ColumnType]]:
    """Yield each header of the message that Debezium would encode as `text`, with the column type that does so."""
    for name, value in message.headers.items():
        for column_type in get_args(ColumnType):
            with suppress(ValueError, ArithmeticError):
                is_possible = column_type != "text" or isinstance(value, str)
                if is_possible and re.fullmatch("[^{}:]+", name) and encode(value, column_type) == text:
                    yield name, column_type


def changes_for(sink: SinkModel, code: str, pairs: Sequence[Pair], example: Pair) -> Changes:
    """Return the changes of settings that make the part `code` equal in all pairs; empty if none is found. `example` is
    a pair in which that part differs.
    """
    for changes in _candidate_changes(sink.options, code, pairs, example):
        try:
            if all(
                part_of(sink.consumer_record(pair.row.message, changes), code) == part_of(pair.their_record, code)
                for pair in pairs
            ):
                return {name: value for name, value in changes.items() if value != getattr(sink.options, name)}
        except Unsendable:
            continue
    return {}


def as_toml(changes: Changes) -> str | None:
    return "\n".join(f"{name} = {_toml(value)}" for name, value in changes.items()) or None


def _candidate_changes(options: KafkaOptions, code: str, pairs: Sequence[Pair], example: Pair) -> Iterator[Changes]:
    """Yield changes that may remove a difference, the smallest first."""
    if code == "topic":
        yield from ({"topic": template} for template in _templates(example.row.message, example.their_record.topic))
    elif options.envelope != "debezium":
        # The Debezium envelope drops all headers but `id`, so try it only if the producer's records have that header.
        if options.schema_registry is None and all(part_of(pair.their_record, f"{HEADER}id") for pair in pairs):
            debezium = options.model_copy(update={"envelope": "debezium"})
            further_changes = [{}, *_candidate_changes(debezium, code, pairs, example)]
            yield from ({"envelope": "debezium", **changes} for changes in further_changes)
    elif code.startswith(HEADER):
        yield from _header_changes(options, code, pairs)
    elif options.schema_registry is None or (code == "key" and not options.schema_registry.key_subject):
        yield from _converter_changes(options, code, pairs)


def _header_changes(options: KafkaOptions, code: str, pairs: Sequence[Pair]) -> Iterator[Changes]:
    """Yield changes of the Debezium envelope that may make the header `code` equal."""
    name = code.removeprefix(HEADER)
    yield {"headers": {header: template for header, template in options.headers.items() if header != name}}
    # A null column gives a header without a value, which cannot be traced to a column. Use a pair that has a value.
    pair = next((pair for pair in pairs if any(part_of(pair.their_record, code))), None)
    if pair is None:
        return
    text = b"".join(filter(None, part_of(pair.their_record, code))).decode(errors="replace")
    for template in _templates(pair.row.message, text, 0):
        yield {"headers": {**options.headers, name: template}}
    # Several columns may have this value. Prefer the column with the header's name, and then columns without a
    # configured type, because changing a type could break another header.
    columns = sorted(
        columns_with(pair.row.message, text),
        key=lambda column: (column[0] != name, column[0] in options.header_types),
    )
    for column, column_type in columns:
        yield {
            "headers": {**options.headers, name: Template(f"{{header.{column}}}")},
            "header_types": {**options.header_types, column: column_type},
        }


def _converter_changes(options: KafkaOptions, code: str, pairs: Sequence[Pair]) -> Iterator[Changes]:
    """Yield changes of the Debezium envelope that may make the part `code`, the key or the value, equal."""
    schema_matches = (_SCHEMA.match(part_of(pair.their_record, code) or b"") for pair in pairs)
    match = next(filter(None, schema_matches), None)
    schemas: list[Changes] = [{}]
    if match and _is_schema(match[1]):
        schemas.append({f"{code}_schema": match[1].decode(errors="replace")})
    tombstones: list[Changes] = [{}]
    if code == "value":
        tombstones.append({"tombstone_on_empty_payload": not options.tombstone_on_empty_payload})
    for tombstone in tombstones:
        for converter in (getattr(options, f"{code}_converter"), *get_args(Converter)):
            yield from ({f"{code}_converter": converter, **schema, **tombstone} for schema in schemas)


def _is_schema(text: bytes) -> bool:
    try:
        return bool(KafkaOptions(envelope="debezium", key_schema=text.decode()))
    except ValueError:
        return False


def _templates(message: Message, text: str, max_literal: int = 249) -> Iterator[Template]:
    """Yield templates that render as `text` for this message, with at most `max_literal` literal characters.

    The report prints the template, so `max_literal` must be 0 if `text` may be a secret.
    """

    def escaped(literal: str) -> str:
        return literal.replace("{", "{{").replace("}", "}}")

    values = {f"header.{name}": value for name, value in message.headers.items() if not re.search("[{}:]", name)}
    values |= {"kind": message.kind, "message_id": message.message_id, "key": message.key}
    texts = {
        placeholder: str(value)
        for placeholder, value in values.items()
        if value is not None and not isinstance(value, dict | list)
    }
    for placeholder, value in sorted(texts.items(), key=lambda item: -len(item[1])):
        if not value or value not in text:
            continue
        if placeholder == "key" and value != text:
            continue
        prefix, _, suffix = text.partition(value)
        if len(prefix + suffix) <= max_literal:
            yield Template(f"{escaped(prefix)}{{{placeholder}}}{escaped(suffix)}")
    if 0 < len(text) <= max_literal:
        yield Template(escaped(text))


def _toml(value: Any) -> str:
    if isinstance(value, Mapping):
        names = {name: name if re.fullmatch(r"[\w-]+", name, re.ASCII) else _toml(name) for name in value}
        return "{ " + ", ".join(f"{names[name]} = {_toml(member)}" for name, member in value.items()) + " }"
    return json.dumps(value if isinstance(value, bool) else str(value), ensure_ascii=False)
