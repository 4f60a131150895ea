"""Encodes JSON as the first message of a Protobuf schema, following Protobuf's JSON mapping."""

from __future__ import annotations

import base64
import re
import subprocess
import sys
import tempfile
from importlib import import_module
from pathlib import Path
from typing import Any, Final, cast

from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from google.protobuf import descriptor_pool, json_format, message_factory
from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

from sinks.kafka.schema_registry import values
from sinks.kafka.schema_registry.registry import ResolvedSchema, SchemaUnavailable
from sinks.kafka.schema_registry.values import INT32, INT64, Mismatch, wrong_type

import_module("grpc_tools")  # Only a subprocess uses it, but a missing extra must show in the configuration check.

COMPILE_TIMEOUT_S: Final = 10.0
_ROOT_FILE: Final = "outbox-relay-subject.proto"
_BASE64: Final = re.compile(r"[A-Za-z0-9+/]+=*")
_STANDARD_IMPORT: Final = re.compile(r"""["']((?:google|confluent)/[\w/]+\.proto)["']""")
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
    """Encodes JSON as the first message type of one Protobuf schema. A payload field that the schema lacks is dropped
    with `ignore_unknown`, and otherwise raises `Mismatch`.
    """

    def __init__(self, resolved: ResolvedSchema, *, ignore_unknown: bool) -> None:
        self._ignore_unknown = ignore_unknown
        self._pool = descriptor_pool.DescriptorPool()
        files: dict[str, Any] = {}
        for name, schema in [*resolved.references.items(), (_ROOT_FILE, resolved.schema)]:
            _add_file(files, name, str(schema.schema_str))
        for file in files.values():
            self._pool.Add(file)
        if not files[_ROOT_FILE].message_type:
            raise SchemaUnavailable("the Protobuf schema defines no message")
        first = files[_ROOT_FILE].message_type[0].name
        descriptor = self._pool.FindFileByName(_ROOT_FILE).message_types_by_name[first]
        self.sole_field: str | None = descriptor.fields[0].name if len(descriptor.fields) == 1 else None
        self._message_class = message_factory.GetMessageClass(descriptor)
        self._wrapper_class = type("Deterministic", (_Deterministic,), {"DESCRIPTOR": descriptor})
        self._serializer = ProtobufSerializer(
            cast(Any, self._wrapper_class), cast(Any, resolved), resolved.serializer_options()
        )

    def encode(self, text: bytes, context: Any) -> bytes:
        message = self._message_class()
        self._fill(message, values.parse(text))
        return cast(bytes, self._serializer(self._wrapper_class(message), context))

    def _fill(self, message: Any, value: Any) -> None:
        """Set a Protobuf message's fields from a parsed JSON value. Raises `Mismatch`. Protobuf's `json_format` is not
        used, because it rounds numbers, and quotes the payload's values in its errors.
        """
        message.SetInParent()
        if self._fill_well_known(message, value):
            return
        if not isinstance(value, dict):
            raise wrong_type("an object", value)
        descriptor, seen = message.DESCRIPTOR, set()
        for name, item in value.items():
            field = next((one for one in descriptor.fields if name in (one.name, one.json_name)), None)
            if field is None:
                if self._ignore_unknown:
                    continue
                raise values.unknown_field(name)
            if item is None and getattr(field.message_type, "full_name", "") != "google.protobuf.Value":
                continue
            slot = field.containing_oneof or field
            if slot.full_name in seen:
                raise Mismatch(f"{slot.name} is set twice", field.name)
            seen.add(slot.full_name)
            try:
                self._set(message, field, item)
            except Mismatch as mismatch:
                raise mismatch.inside(field.name) from None
        if not message.IsInitialized():
            raise Mismatch("it is required, and missing", message.FindInitializationErrors()[0])

    def _set(self, message: Any, field: Any, value: Any) -> None:
        target = getattr(message, field.name)
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            self._set_map(target, field.message_type.fields_by_name, value)
        elif field.is_repeated if hasattr(field, "is_repeated") else field.label == Field.LABEL_REPEATED:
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
                try:
                    json_format.ParseDict(values.string(value), message)
                except json_format.ParseError:
                    raise Mismatch("expected field paths in camelCase, separated by commas") from None
            case "google.protobuf.Struct" | "google.protobuf.ListValue":
                self._set(message, descriptor.fields[0], value)
            case "google.protobuf.Value" if value is None:
                message.null_value = 0
            case "google.protobuf.Value":
                kind = {bool: "bool", str: "string", dict: "struct", list: "list"}.get(type(value), "number")
                self._set(message, descriptor.fields_by_name[f"{kind}_value"], value)
            case "google.protobuf.Any":
                self._fill_any(message, value)
            case "confluent.type.Decimal" if not isinstance(value, dict):
                number = values.decimal_number(value)
                message.scale = max(0, -int(number.as_tuple().exponent))
                message.value = values.twos_complement(values.unscaled(number, message.scale))
            case _ if descriptor.file.name == "google/protobuf/wrappers.proto":
                self._set(message, descriptor.fields[0], value)
            case _:
                return False
        return True

    def _fill_any(self, message: Any, value: Any) -> None:
        if not isinstance(value, dict):
            raise wrong_type("an object", value)
        fields = dict(value)
        try:
            url = values.string(fields.pop("@type"))
            descriptor = self._pool.FindMessageTypeByName(url.rpartition("/")[2])
        except (KeyError, Mismatch):
            raise Mismatch("expected the URL of a message type of the schema", "@type") from None
        inner = message_factory.GetMessageClass(descriptor)()
        wrapped = descriptor.file.package == "google.protobuf" and fields.keys() == {"value"}
        self._fill(inner, fields["value"] if wrapped else fields)
        message.type_url, message.value = url, inner.SerializeToString(deterministic=True)


class _Deterministic:
    """Wraps a Protobuf message so that its maps serialize in key order. Every copy of a message then has the same
    bytes, which `relay verify` compares.
    """

    def __init__(self, message: Any) -> None:
        self._message = message

    def SerializeToString(self) -> bytes:
        return cast(bytes, self._message.SerializeToString(deterministic=True))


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
            for known in field.enum_type.values:
                if value == known.name or (type(value) is int and value == known.number):
                    return known.number
            raise Mismatch(f"expected a name or number of enum {field.enum_type.name}")
        case _:
            return values.integer(values.unquoted(value), _RANGES[field.cpp_type])


def _add_file(files: dict[str, Any], name: str, text: str) -> None:
    """Add the schema `text` to `files` under `name`, as a `FileDescriptorProto`, after the standard files that it
    imports. Does nothing if `name` is there.

    `text` is `.proto` source, or a descriptor in base64: some registries return that if a client registered it so.
    """
    if name in files:
        return
    if _BASE64.fullmatch(text):
        file = FileDescriptorProto.FromString(base64.b64decode(text))
        for imported in file.dependency:
            _add_standard_file(files, imported)
    else:
        for imported in _STANDARD_IMPORT.findall(text):
            _add_standard_file(files, imported)
        file = _compile(text, files)
    file.name = name
    files[name] = file


def _add_standard_file(files: dict[str, Any], name: str) -> None:
    """Add a standard file, such as `google/protobuf/timestamp.proto`, and its imports to `files`, from Protobuf's
    default pool. Schemas import such files without a registry reference. An unknown name is skipped.
    """
    if name in files:
        return
    pool = descriptor_pool.Default()
    try:
        # Older releases of confluent-kafka load this file under another name than registries use.
        is_decimal = name == "confluent/type/decimal.proto"
        found = pool.FindFileContainingSymbol("confluent.type.Decimal") if is_decimal else pool.FindFileByName(name)
    except KeyError:
        return  # Whoever needs the file reports that it is missing.
    for imported in found.dependencies:
        _add_standard_file(files, imported.name)
    files[name] = FileDescriptorProto.FromString(found.serialized_pb)
    files[name].name = name


def _compile(source: str, imports: dict[str, Any]) -> Any:
    """Compile `.proto` source with protoc in a subprocess, and return its `FileDescriptorProto`. It can import only the
    descriptors in `imports`, and no local file. Raises `SchemaUnavailable` if it does not compile.
    """
    with tempfile.TemporaryDirectory(prefix="outbox-relay-") as name:
        folder = Path(name)
        (folder / _ROOT_FILE).write_text(source, encoding="utf-8")
        (folder / "imports").write_bytes(FileDescriptorSet(file=imports.values()).SerializeToString())
        # In a process of its own, because protoc writes its errors to standard error.
        run = "import sys; from grpc_tools import protoc; sys.exit(protoc.main(sys.argv))"
        arguments = ["--proto_path=.", "--descriptor_set_in=imports", "--descriptor_set_out=result", _ROOT_FILE]
        command = [sys.executable, "-P", "-c", run, *arguments]
        done = subprocess.run(command, cwd=folder, capture_output=True, timeout=COMPILE_TIMEOUT_S, check=False)
        if done.returncode:
            errors = " ".join(done.stderr.decode(errors="replace").replace(f"{_ROOT_FILE}:", "line ").split())
            raise SchemaUnavailable(f"the Protobuf schema does not compile: {errors[:300]}")
        return FileDescriptorSet.FromString((folder / "result").read_bytes()).file[0]
