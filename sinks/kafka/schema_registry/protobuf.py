"""Encodes JSON as a message of a Protobuf schema, following Protobuf's JSON mapping."""

import copy
import re
from contextlib import suppress
from typing import Any, Final

from google.protobuf import message_factory
from google.protobuf.descriptor import FieldDescriptor as Field

from sinks.kafka.schema_registry import protobuf_schema, values
from sinks.kafka.schema_registry.registry import ResolvedSchema
from sinks.kafka.schema_registry.values import INT32, INT64, Ambiguous, Mismatch, wrong_type

_DURATION: Final = re.compile(r"-?[0-9]{1,12}(\.[0-9]{1,9})?s")
_TIMESTAMP_S: Final = range(-62_135_596_800, 253_402_300_800)
"""The seconds that Protobuf allows in a `Timestamp`: the years 1 to 9999 in UTC."""
_LONGEST_DURATION_S: Final = 315_576_000_000
_RANGES: Final = {
    Field.CPPTYPE_INT32: INT32,
    Field.CPPTYPE_INT64: INT64,
    Field.CPPTYPE_UINT32: range(2**32),
    Field.CPPTYPE_UINT64: range(2**64),
}


class ProtobufCodec:
    """Encodes JSON as a message type of one Protobuf schema, by default its first. A payload field that the schema
    lacks is dropped with `ignore_unknown`, and otherwise raises `Mismatch`.
    """

    def __init__(self, resolved: ResolvedSchema, *, ignore_unknown: bool) -> None:
        self._ignore_unknown = ignore_unknown
        self._header = resolved.header
        self._pool, self._indexes = protobuf_schema.read(resolved)
        self._select(next(iter(self._indexes)))
        contained_types = _contained_types(self._class.DESCRIPTOR)
        other_names = [
            name for name, indexes in self._indexes.items() if len(indexes) == 1 and name not in contained_types
        ]
        self._alternatives = [self._class_of(name) for name in other_names]
        """The classes that a payload without a record name could also mean: the top-level message types that the first
        type does not contain.
        """

    def _class_of(self, name: str) -> Any:
        return message_factory.GetMessageClass(self._pool.FindMessageTypeByName(name))

    def _select(self, name: str) -> None:
        self._class = self._class_of(name)
        fields = self._class.DESCRIPTOR.fields
        self.sole_field: str | None = fields[0].name if len(fields) == 1 else None
        indexes = self._indexes[name]
        # The wire format has the number of indexes and then each one, but a single zero for the first message.
        numbers = indexes if indexes == (0,) else (len(indexes), *indexes)
        self._prefix = self._header + b"".join(map(values.varint, numbers))

    def named(self, name: str) -> ProtobufCodec:
        if name in self._indexes:
            matches = [name]
        else:
            matches = [full_name for full_name in self._indexes if values.is_called(full_name, name)]
        if len(matches) != 1:
            raise values.no_such_record(name)
        codec = copy.copy(self)
        codec._select(matches[0])
        codec._alternatives = []
        return codec

    def encode(self, text: bytes) -> bytes:
        message = self._class()
        value = values.parse(text)
        name = message.DESCRIPTOR.full_name
        try:
            self._fill(message, value)
        except Mismatch as mismatch:
            hint = f" (without a record name, the type is {name})" if self._alternatives else ""
            raise Mismatch(mismatch.problem + hint, *mismatch.path) from None
        for alternative in self._alternatives:
            if self._fits_as_well(alternative, value):
                raise Ambiguous(f"it may be {name} or {alternative.DESCRIPTOR.full_name}: set a record name")
        # With its maps in key order, every copy of a message has the same bytes, which `relay verify` compares.
        return self._prefix + bytes(message.SerializeToString(deterministic=True))

    def _fits_as_well(self, alternative: Any, value: Any) -> bool:
        """Return whether a value fits the class `alternative` too, and not merely by dropping more of its fields."""
        if not isinstance(value, dict):
            return False
        selected_fields, alternative_fields = (
            {name for name in value if _find_field(message_class.DESCRIPTOR, name)}
            for message_class in (self._class, alternative)
        )
        if not alternative_fields < selected_fields:
            with suppress(Mismatch):
                self._fill(alternative(), value)
                return True
        return False

    def _fill(self, message: Any, value: Any) -> None:
        """Set a Protobuf message's fields from a parsed JSON value. Raises `Mismatch`. Protobuf's `json_format` is not
        used, because it rounds integers, and quotes the payload's values in its errors.
        """
        message.SetInParent()
        if self._fill_well_known(message, value):
            return
        if not isinstance(value, dict):
            raise wrong_type("an object", value)
        descriptor = message.DESCRIPTOR
        filled_slots = set()
        for name, item in value.items():
            field = _find_field(descriptor, name)
            if field is None:
                if self._ignore_unknown:
                    continue
                raise values.unknown_field(name)
            if item is None and not _accepts_null(field):
                continue
            slot = field.containing_oneof or field
            if slot.full_name in filled_slots:
                raise Mismatch(f"{slot.name} is set twice", field.name)
            filled_slots.add(slot.full_name)
            try:
                self._set_field(message, field, item)
            except Mismatch as mismatch:
                raise mismatch.inside(field.name) from None
        if not message.IsInitialized():
            raise Mismatch("it is required, and missing", message.FindInitializationErrors()[0])

    def _set_field(self, message: Any, field: Any, value: Any) -> None:
        target = getattr(message, field.name)
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            self._set_map(target, field.message_type.fields_by_name, value)
        elif _is_repeated(field):
            if not isinstance(value, list):
                raise wrong_type("an array", value)
            for index, item in enumerate(value):
                try:
                    if field.message_type is None:
                        target.append(_scalar(field, item))
                    else:
                        self._fill(target.add(), item)
                except Mismatch as mismatch:
                    raise mismatch.inside(index) from None
        elif field.message_type is not None:
            self._fill(target, value)
        else:
            setattr(message, field.name, _scalar(field, value))

    def _set_map(self, target: Any, entry: Any, value: Any) -> None:
        if not isinstance(value, dict):
            raise wrong_type("an object", value)
        booleans = {"true": True, "false": False} if entry["key"].type == Field.TYPE_BOOL else {}
        try:
            for name, item in value.items():
                key = _scalar(entry["key"], booleans.get(name, name))
                if entry["value"].message_type is None:
                    target[key] = _scalar(entry["value"], item)
                else:
                    self._fill(target[key], item)
        except Mismatch as mismatch:
            raise mismatch.inside("*") from None

    def _fill_well_known(self, message: Any, value: Any) -> bool:
        """If the Protobuf message's type has a special JSON form, as `Timestamp` does, fill it from `value` and return
        True. Otherwise change nothing, and return False.
        """
        descriptor = message.DESCRIPTOR
        match descriptor.full_name:
            case "google.protobuf.Timestamp":
                message.seconds, message.nanos = _timestamp(value)
            case "google.protobuf.Duration":
                message.seconds, message.nanos = _duration(value)
            case "google.protobuf.FieldMask":
                paths = filter(None, values.string(value).split(","))
                message.paths.extend(re.sub(r"(?=[A-Z])", "_", path).lower() for path in paths)
            case "google.protobuf.Struct" | "google.protobuf.ListValue":
                self._set_field(message, descriptor.fields[0], value)
            case "google.protobuf.Value" if value is None:
                message.null_value = 0
            case "google.protobuf.Value":
                kind = {bool: "bool", str: "string", dict: "struct", list: "list"}.get(type(value), "number")
                self._set_field(message, descriptor.fields_by_name[f"{kind}_value"], value)
                # A `Value` stores every number as a double. A large integer is usually an id, which must not be
                # rounded.
                if type(value) is int and not values.keeps_digits(value, message.number_value):
                    raise Mismatch("a Value would round the integer: write it as a string")
            case "google.protobuf.Any":
                self._fill_any(message, value)
            case "confluent.type.Decimal" if not isinstance(value, dict):
                message.value, message.scale = values.scaled(value)
            case _ if descriptor.file.name == "google/protobuf/wrappers.proto":
                self._set_field(message, descriptor.fields[0], value)
            case _:
                return False
        return True

    def _fill_any(self, message: Any, value: Any) -> None:
        if not isinstance(value, dict):
            raise wrong_type("an object", value)
        if not (fields := dict(value)):
            return
        try:
            url = values.string(fields.pop("@type"))
            descriptor = self._pool.FindMessageTypeByName(url.rpartition("/")[2])
        except KeyError, Mismatch:
            raise Mismatch("expected the URL of a message type of the schema", "@type") from None
        packed_message = message_factory.GetMessageClass(descriptor)()
        is_wrapped = descriptor.file.package == "google.protobuf" and fields.keys() == {"value"}
        self._fill(packed_message, fields["value"] if is_wrapped else fields)
        # Consumers cannot unpack an `Any` whose type URL has no slash.
        message.type_url = url if "/" in url else f"type.googleapis.com/{url}"
        message.value = packed_message.SerializeToString(deterministic=True)


def _find_field(descriptor: Any, name: str) -> Any:
    """Return the field with this JSON name or name; None if the message has none."""
    return next((field for field in descriptor.fields if name in (field.name, field.json_name)), None)


def _is_repeated(field: Any) -> bool:
    return bool(field.is_repeated if hasattr(field, "is_repeated") else field.label == Field.LABEL_REPEATED)


def _accepts_null(field: Any) -> bool:
    """Return whether JSON's null is a value of a field. For any other field it means that the field is not set."""
    name = getattr(field.message_type or field.enum_type, "full_name", "")
    return name in {"google.protobuf.Value", "google.protobuf.NullValue"} and not _is_repeated(field)


def _contained_types(descriptor: Any) -> set[str]:
    """Return the full names of a message type and of all that its fields contain, at any depth."""
    names = set()
    stack = [descriptor]
    while stack:
        message_type = stack.pop()
        if message_type.full_name not in names:
            names.add(message_type.full_name)
            stack += [field.message_type for field in message_type.fields if field.message_type is not None]
    return names


def _timestamp(value: Any) -> tuple[int, int]:
    """Return the seconds and nanoseconds of a `Timestamp`. Raises `Mismatch`."""
    seconds, nanos = divmod(values.epoch_nanos(value), values.NANOS_PER_SECOND)
    if seconds not in _TIMESTAMP_S:
        raise Mismatch("expected a timestamp in the years 1 to 9999 in UTC")
    return seconds, nanos


def _duration(value: Any) -> tuple[int, int]:
    """Return the seconds and nanoseconds of a `Duration`, which have the same sign. Raises `Mismatch`."""
    if not _DURATION.fullmatch(values.string(value)):
        raise Mismatch("expected a duration in seconds with the suffix s, at most 9 digits after the point")
    total = values.unscaled(values.decimal_number(value[:-1]), 9)
    seconds, nanos = divmod(abs(total), values.NANOS_PER_SECOND)
    if seconds > _LONGEST_DURATION_S:
        raise Mismatch("expected a duration of at most 10,000 years")
    return (-seconds, -nanos) if total < 0 else (seconds, nanos)


def _scalar(field: Any, value: Any) -> Any:
    match field.cpp_type:
        case Field.CPPTYPE_STRING:
            return values.binary(value) if field.type == Field.TYPE_BYTES else values.string(value)
        case Field.CPPTYPE_BOOL:
            return values.boolean(value)
        case Field.CPPTYPE_FLOAT | Field.CPPTYPE_DOUBLE:
            return values.floating(values.unquoted(value), 32 if field.type == Field.TYPE_FLOAT else 64)
        case Field.CPPTYPE_ENUM:
            return _enum_number(field.enum_type, value)
        case _:
            return values.integer(values.unquoted(value), _RANGES[field.cpp_type])


def _enum_number(enum: Any, value: Any) -> int:
    if value is None and enum.full_name == "google.protobuf.NullValue":
        return 0
    number = values.unquoted(value)
    for member in enum.values:
        if value == member.name or (type(number) is int and number == member.number):
            return int(member.number)
    if type(number) is int and not enum.is_closed:
        return values.integer(number, INT32)  # An enum of proto3 keeps a number that it has no name for.
    raise Mismatch(f"expected a name or number of enum {enum.name}")
