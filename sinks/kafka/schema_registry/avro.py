"""Encodes plain JSON as Avro. A union's value needs the wrapper of Avro's own JSON encoding only if it is ambiguous."""

import copy
import io
import math
from collections.abc import Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from fastavro import schemaless_writer

from sinks.kafka.schema_registry import avro_schema, values
from sinks.kafka.schema_registry.avro_schema import NAMED, Type, name_of, writer_name
from sinks.kafka.schema_registry.registry import ResolvedSchema
from sinks.kafka.schema_registry.values import INT32, INT64, Ambiguous, Mismatch, wrong_type

_NANOS: Final = {"millis": 10**6, "micros": 10**3, "nanos": 1}
_JSON_TYPES: Final = {"null": type(None), "boolean": bool, "array": list, "map": dict, "record": dict}

Branch = tuple[str, Any]
"""A union's value as fastavro takes it: the `writer_name` of the branch, and the value."""


class AvroCodec:
    """Encodes JSON with one Avro schema. A payload field that the schema lacks is dropped with `ignore_unknown`, and
    otherwise raises `Mismatch`.
    """

    def __init__(self, resolved: ResolvedSchema, *, ignore_unknown: bool) -> None:
        self._ignore_unknown = ignore_unknown
        self._header = resolved.header
        self._root = avro_schema.read(resolved)
        self._writer_schema = avro_schema.writer_schema(self._root)
        self.sole_field = _sole_field(self._root)

    def named(self, name: str) -> AvroCodec:
        """Return a codec whose union is narrowed to the record `name`. That union is the schema itself, or one of its
        fields. If the schema is a record called `name`, return this codec.
        """
        root = self._root
        if isinstance(root, dict) and root["type"] == "record" and values.is_called(root["name"], name):
            return self
        roots: list[Any] = list(_narrowed_unions(root, name))
        fields = _fields(root)
        for field in fields:
            for union in _narrowed_unions(field["type"], name, keep_null=True):
                narrowed_fields = [{**field, "type": union} if other is field else other for other in fields]
                roots.append({**root, "fields": narrowed_fields})
        if len(roots) != 1:
            raise values.no_such_record(name)
        codec = copy.copy(self)
        codec._root = roots[0]
        codec.sole_field = _sole_field(roots[0])
        return codec

    def encode(self, text: bytes) -> bytes:
        datum = _Conversion(ignore_unknown=self._ignore_unknown).convert(self._root, values.parse(text))
        stream = io.BytesIO()
        schemaless_writer(stream, self._writer_schema, {"value": datum})
        return self._header + stream.getvalue()


def _fields(schema: Any) -> list[dict[str, Any]]:
    return schema["fields"] if isinstance(schema, dict) and schema["type"] == "record" else []


def _sole_field(schema: Any) -> str | None:
    fields = _fields(schema[0] if isinstance(schema, list) and len(schema) == 1 else schema)
    return fields[0]["name"] if len(fields) == 1 else None


def _branches_named(union: list[Type], name: str) -> list[Type]:
    """Return the union's branch with this full name, or else all branches whose full name ends with `name`."""
    exact_matches = [branch for branch in union if name_of(branch) == name]
    return exact_matches or [branch for branch in union if values.is_called(name_of(branch), name)]


def _narrowed_unions(schema: Any, name: str, *, keep_null: bool = False) -> Iterator[list[Type]]:
    """If `schema` is a union, yield a union of one branch for each of its branches that is called `name`."""
    if isinstance(schema, list):
        for branch in _branches_named(schema, name):
            yield [member for member in schema if member is branch or (keep_null and member["type"] == "null")]


class _Conversion:
    """Converts one parsed payload to the data that fastavro writes."""

    def __init__(self, *, ignore_unknown: bool) -> None:
        self._ignore_unknown = ignore_unknown
        self._strict = _Conversion(ignore_unknown=False) if ignore_unknown else None
        self._unions: dict[tuple[int, int], Branch | Mismatch] = {}
        """Cached results of `_convert_union`, by `id()` of the union and of the JSON object or array. Without them,
        nested unions of records take exponential time.
        """

    def convert(self, schema: Any, value: Any) -> Any:
        if isinstance(schema, list):
            result = self._convert_union(schema, value)
            if isinstance(result, Mismatch):
                raise result
            return result
        if "logicalType" in schema:
            converted = _convert_logical(schema, value)
            if converted is not None:
                return converted
        match schema["type"]:
            case "record":
                return self._convert_record(schema, value)
            case "array":
                if not isinstance(value, list):
                    raise wrong_type("an array", value)
                return [self._convert_child(index, schema["items"], item) for index, item in enumerate(value)]
            case "map":
                if not isinstance(value, dict):
                    raise wrong_type("an object", value)
                return {
                    values.string(key): self._convert_child("*", schema["values"], item) for key, item in value.items()
                }
            case _:
                return _convert_scalar(schema, value)

    def _convert_child(self, step: str | int, schema: Any, value: Any) -> Any:
        try:
            return self.convert(schema, value)
        except Mismatch as mismatch:
            raise mismatch.inside(step) from None

    def _convert_record(self, schema: Type, value: Any) -> dict[str, Any]:
        if not isinstance(value, dict):
            raise wrong_type("an object", value)
        record = {}
        used_keys = set()
        ambiguous = None
        for field in schema["fields"]:
            if (key := _key_of(field, value)) is None:
                record[field["name"]] = _missing_value(field)
                continue
            used_keys.add(key)
            try:
                record[field["name"]] = self._convert_child(field["name"], field["type"], value[key])
            except Ambiguous as error:
                ambiguous = ambiguous or error  # Report the ambiguity only if the other fields fit this record.
        if len(used_keys) < len(value) and not self._ignore_unknown:
            raise values.unknown_field(next(name for name in value if name not in used_keys))
        if ambiguous:
            raise ambiguous
        return record

    def _convert_union(self, union: list[Type], value: Any) -> Branch | Mismatch:
        if not isinstance(value, (dict, list)):
            return self._choose_branch(union, value)
        key = id(union), id(value)
        if key not in self._unions:
            # Try without dropping unknown fields first, so that a branch that keeps all fields is preferred.
            result = self._strict._convert_union(union, value) if self._strict else None
            if result is None or type(result) is Mismatch:
                result = self._choose_branch(union, value)
            self._unions[key] = result
        return self._unions[key]

    def _choose_branch(self, union: list[Type], value: Any) -> Branch | Mismatch:
        """Convert a value with the union's matching branch. Return a `Mismatch` if none matches, or several do."""
        matches: list[tuple[Type, Any, Any]] = []
        mismatches = []
        for branch, content in _interpretations(union, value):
            if matches and not isinstance(value, dict) and branch["type"] != matches[0][0]["type"]:
                # A scalar means the same in each type that fits, so only two enums or two fixed types are ambiguous.
                continue
            try:
                matches.append((branch, content, self.convert(branch, content)))
            except Ambiguous as ambiguous:
                matches.append((branch, content, ambiguous))
            except Mismatch as mismatch:
                mismatches.append(mismatch)
        if len(matches) > 1 and isinstance(value, dict):
            # Prefer to read {"Name": value} as the wrapper of a named type. Otherwise a payload could not select that
            # type in a union that also has a map.
            wrapped_matches = [
                candidate for candidate in matches if candidate[1] is not value and candidate[0]["type"] in NAMED
            ]
            matches = wrapped_matches or matches
            key_sets = [
                _accepted_keys(branch, value) if content is value else set(value) for branch, content, _ in matches
            ]
            matches = [
                candidate
                for candidate, keys in zip(matches, key_sets, strict=True)
                if not any(keys < other for other in key_sets)
            ]
        match matches:
            case [(branch, _, datum)]:
                return datum if isinstance(datum, Ambiguous) else (writer_name(branch), datum)
            case [(first, _, _), (second, _, _), *_]:
                names = f"{name_of(first)} and {name_of(second)}"
                return Ambiguous(f'it fits both {names}: set record_name, or write {{"{name_of(second)}": …}}')
            case _ if mismatches:
                return max(mismatches, key=lambda mismatch: len(mismatch.path))
            case _:
                return wrong_type(" or ".join(map(name_of, union)), value)


def _interpretations(union: list[Type], value: Any) -> list[tuple[Type, Any]]:
    """Return the branches that a value may mean, in the order to try them, each with the value that it would hold."""
    plain_branches = _candidates(union, value)
    if isinstance(value, dict) and len(value) == 1:
        ((name, content),) = value.items()
        if named_branches := _branches_named(union, name):
            wrapped = [(branch, content) for branch in named_branches]
            plain = [(branch, value) for branch in plain_branches if _accepted_keys(branch, value)]
            return wrapped + plain
    return [(branch, value) for branch in plain_branches]


def _candidates(union: list[Type], value: Any) -> list[Type]:
    """Return the union's branches that may hold a value of this JSON type, in the order of the schema. Plain float,
    double, bytes and fixed are last, and a float that would round the number is the very last.
    """
    json_type = type(value) if type(value) in _JSON_TYPES.values() else None
    branches = [branch for branch in union if _JSON_TYPES.get(branch["type"]) is json_type]
    if len(branches) > 1:
        branches.sort(key=lambda branch: (_is_last_resort(branch), branch["type"] == "float" and _is_rounded(value)))
    return branches


def _is_rounded(value: Any) -> bool:
    try:
        return isinstance(value, (int, Decimal)) and not values.keeps_digits(value, values.floating(value, 32))
    except Mismatch:
        return True


def _key_of(field: dict[str, Any], value: dict[str, Any]) -> str | None:
    """Return the key under which a JSON object has a field: its name, or an alias."""
    name: str = field["name"]
    return name if name in value else next((alias for alias in field.get("aliases", ()) if alias in value), None)


def _accepted_keys(schema: Type, value: dict[str, Any]) -> set[str]:
    """Return the keys of a JSON object that a record or a map can store."""
    if schema["type"] == "map":
        return set(value)
    return {key for field in schema["fields"] if (key := _key_of(field, value)) is not None}


def _missing_value(field: dict[str, Any]) -> Any:
    """Return the value of a field that the payload leaves out. Raises `Mismatch` if it has none."""
    schema = field["type"]
    problem = "the schema has no default"
    if "default" in field:
        try:
            return _convert_default(schema, field["default"])
        except Mismatch:
            problem = "its default in the schema is not of its type"
    if isinstance(schema, list) and any(branch["type"] == "null" for branch in schema):
        return "null", None
    raise Mismatch(f"it is missing, and {problem}", field["name"])


def _convert_default(schema: Any, value: Any) -> Any:
    """Convert a field's default to what fastavro writes. A default is in Avro's own JSON form: bytes are Latin-1 text,
    and a logical type has the value of its underlying type. Raises `Mismatch`.
    """
    if isinstance(schema, list):
        # Avro 1.12 allows a default of any branch. Earlier versions demand the first.
        for branch in schema:
            with suppress(Mismatch):
                return writer_name(branch), _convert_default(branch, value)
        raise wrong_type("a value of the union", value)
    match schema["type"], value:
        case "bytes" | "fixed", str() if len(value) == schema.get("size", len(value)):
            return value.encode("latin-1", "replace")
        case "array", list():
            return [_convert_default(schema["items"], item) for item in value]
        case "map", dict():
            return {key: _convert_default(schema["values"], item) for key, item in value.items()}
        case "record", dict():
            return {
                field["name"]: _convert_default(field["type"], value[field["name"]])
                if field["name"] in value
                else _missing_value(field)
                for field in schema["fields"]
            }
        case "bytes" | "fixed" | "array" | "map" | "record", _:
            raise wrong_type(schema["type"], value)
        case "float" | "double", _:
            return _convert_scalar(schema, values.unquoted(value))
        case "int" | "long", Decimal() if value.adjusted() < 20 and value == int(value):
            return _convert_scalar(schema, int(value))
        case _:
            return _convert_scalar(schema, value)


def _is_last_resort(schema: Type) -> bool:
    return schema["type"] in {"bytes", "fixed", "float", "double"} and "logicalType" not in schema


def _convert_scalar(schema: Type, value: Any) -> Any:
    match kind := schema["type"]:
        case "string":
            return values.string(value)
        case "int" | "long":
            return values.integer(value, INT32 if kind == "int" else INT64)
        case "float" | "double":
            return values.floating(value, 32 if kind == "float" else 64)
        case "boolean":
            return values.boolean(value)
        case "enum":
            if values.string(value) not in schema["symbols"]:
                raise Mismatch(f"the string is no symbol of enum {schema['name']}")
            return f"_{schema['symbols'].index(value)}"
        case "bytes" | "fixed":
            data = values.binary(value)
            if kind == "fixed" and len(data) != schema["size"]:
                raise Mismatch(f"expected exactly {schema['size']} bytes")
            return data
        case _:
            if value is not None:
                raise wrong_type("null", value)
            return None


def _convert_logical(schema: Type, value: Any) -> int | bytes | str | None:
    """Convert a JSON value of an Avro logical type, such as a decimal or a timestamp, to the underlying type. Return
    None if there is no conversion for it, so that the caller treats it as the underlying type. Raises `Mismatch`.
    """
    kind = schema["type"]
    logical = str(schema["logicalType"])
    if logical == "decimal" and kind in {"bytes", "fixed"}:
        return _convert_decimal(schema, value)
    if logical == "big-decimal" and kind == "bytes" and type(values.unquoted(value)) in (int, Decimal):
        digits, scale = values.scaled(value)
        return values.varint(len(digits)) + digits + values.varint(scale)
    if logical == "uuid" and (kind == "string" or (kind == "fixed" and schema["size"] == 16)):
        try:
            parsed = UUID(values.string(value))
        except ValueError:
            raise Mismatch("expected a UUID") from None
        return str(parsed) if kind == "string" else parsed.bytes
    if kind not in {"int", "long"}:
        return None
    if logical == "date" and isinstance(value, str):
        return values.epoch_days(value)
    family, _, unit = logical.rpartition("-")
    if family not in {"time", "timestamp", "local-timestamp"} or unit not in _NANOS:
        return None
    if isinstance(value, str):
        nanos = values.day_nanos(value) if family == "time" else values.epoch_nanos(value, local=family != "timestamp")
        value, remainder = divmod(nanos, _NANOS[unit])
        if remainder:
            raise Mismatch(f"the time is more precise than {logical}: truncate it when you write it")
    number = values.integer(value, INT32 if kind == "int" else INT64)
    # Consumers fail on a time of 24 hours or more. But they ignore a logical type that annotates the wrong underlying
    # type, so only the two valid combinations are checked.
    is_time = (kind, logical) in {("int", "time-millis"), ("long", "time-micros")}
    if not is_time:
        return number
    units_per_day = 86_400 * 10**9 // _NANOS[unit]
    return values.integer(number, range(units_per_day))


def _convert_decimal(schema: Type, value: Any) -> bytes | None:
    """Return the bytes of a `decimal`. If the type is invalid, Avro takes it for plain bytes. Return None then, or
    raise `Mismatch` if the value looks like a number, because `"1990"` is base64 too.
    """
    precision: Any = schema.get("precision")
    scale = schema.get("scale", 0)
    size = schema.get("size", 0)
    max_precision = math.floor(math.log10(2) * (8 * size - 1)) if schema["type"] == "fixed" else math.inf
    has_precision = type(precision) is int and 0 < precision <= max_precision
    is_valid = has_precision and type(scale) is int and 0 <= scale <= precision
    if not is_valid:
        if type(values.unquoted(value)) in (int, Decimal):
            raise Mismatch("the schema's decimal has no valid precision and scale, so consumers read it as plain bytes")
        return None
    number = values.unscaled(values.decimal_number(value), scale)
    # A precision may be 2**31 - 1, to say that there is no limit.
    if number and Decimal(number).adjusted() >= precision:
        raise Mismatch(f"the number has more than {precision - scale} digits before the point")
    return values.twos_complement(number, size if schema["type"] == "fixed" else None)
