"""Codecs, each of which converts the values of one type to JSON and back.

Errors name types, parameters and fields. They never quote a value or a key, because those are payload data.
"""

import json
import math
import re
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, fields, is_dataclass
from datetime import datetime, time
from decimal import Decimal
from enum import Enum
from functools import cached_property
from typing import Any, Final, NamedTuple

SCALARS: Final = frozenset({str, int, float, bool, type(None)})
_INTEGER: Final = re.compile(r"[-+]?[0-9]+")

IS_FROM_MODEL: Final = ContextVar("whether a model has written the JSON", default=False)
"""True while decoding an argument that the caller passed as an instance of its annotated type.

If the worker's model ignores a key in such an argument, the caller must have another version of the model. JSON from
other writers may have extra keys that do not matter.
"""


class Mismatch(Exception):
    """A value does not match its annotation.

    Args:
        is_other_version: True if a name or a member is unknown or missing, as after a change of the code.
        is_refusal: True if the value has the right shape, but a constructor or a validator rejected it. Validation may
            depend on the time or on other data, so a retry can succeed without a new deployment.
    """

    def __init__(self, problem: str, *, is_other_version: bool = False, is_refusal: bool = False) -> None:
        super().__init__(problem)
        self.is_other_version = is_other_version
        self.is_refusal = is_refusal
        self.path = ""


class UnreadableAnnotation(Mismatch):
    """An annotation cannot be evaluated, so it says nothing about a value."""


@contextmanager
def error_path(step: str) -> Iterator[None]:
    """Prepend a step, such as ".city", to the path of any `Mismatch` that the block raises."""
    try:
        yield
    except Mismatch as error:
        error.path = step + error.path
        raise


class Digits(float):
    """A JSON number that keeps its text, because a `Decimal` has more digits than a float."""

    def __init__(self, text: str) -> None:
        self.text = text


class Codec(ABC):
    """The conversion of one annotation. Both directions raise `Mismatch`."""

    @abstractmethod
    def encode(self, value: Any) -> Any:
        """Return a value as JSON."""

    @abstractmethod
    def decode(self, raw: Any) -> Any:
        """Return the value that parsed JSON stands for."""

    def fits(self, raw: Any) -> bool:
        """Return whether parsed JSON already has the annotated type, and so needs no `decode`."""
        return False


@dataclass
class PlainJson(Codec):
    """Passes JSON values through unchanged. Only a union checks `types`, to choose among its members."""

    types: tuple[type, ...] = (object,)

    def encode(self, value: Any) -> Any:
        if isinstance(value, dict):
            if not all(isinstance(key, str) for key in value):
                raise Mismatch("expected text as keys, or an annotation that restores them, such as dict[int, str]")
            return {key: self.encode(element) for key, element in value.items()}
        if isinstance(value, list | tuple):
            return [self.encode(element) for element in value]
        if value is None or isinstance(value, str | int | float):
            return value if type(value) in SCALARS else json.loads(json.dumps(value))
        raise Mismatch(
            f"expected JSON, got {_type_name(value)}: convert it, or annotate it with a type that jobs convert"
        )

    def decode(self, raw: Any) -> Any:
        if type(raw) is dict:
            return {key: self.decode(element) for key, element in raw.items()}
        if type(raw) is list:
            return [self.decode(element) for element in raw]
        return float(raw) if type(raw) is Digits else raw

    def fits(self, raw: Any) -> bool:
        return True


PLAIN: Final = PlainJson()


class JsonScalar(PlainJson):
    """`str`, `int`, `float` or `bool`, which is the last of `types`. Another type is converted if nothing is lost."""

    def encode(self, value: Any) -> Any:
        if not self.fits(value):
            raise _unexpected(self.types[-1].__name__, value)
        return super().encode(value)

    def decode(self, raw: Any) -> Any:
        if self.fits(raw):
            return super().decode(raw)
        try:
            return self.convert(raw)
        except Mismatch:
            # For stored jobs: writers before release 2.0 did not check the fields of the objects that they converted.
            if IS_FROM_MODEL.get():
                return super().decode(raw)
            raise

    def fits(self, raw: Any) -> bool:
        # Annotations often omit None when it is the default.
        return raw is None or isinstance(raw, self.types)

    def convert(self, raw: Any) -> Any:
        """Return a value of another JSON type as this type, such as 19 for "19". Raises `Mismatch`."""
        cls = self.types[-1]
        with suppress(ValueError):
            if cls is str and type(raw) is int:
                return str(raw)
            if cls is int and type(raw) is str and _INTEGER.fullmatch(raw):
                return int(raw)
            if cls is int and isinstance(raw, float) and raw.is_integer():
                number = Decimal(raw.text if isinstance(raw, Digits) else raw)
                if number == int(number):
                    return int(number)
            if cls is float and type(raw) is str and math.isfinite(float(raw)):
                return float(raw)
            if cls is bool and type(raw) is int and raw in (0, 1):
                return bool(raw)
        raise _unexpected(cls.__name__, raw)


class LazyCodec(Codec):
    """A codec that is built on first use, so that its annotation may be recursive or contain forward references."""

    def __init__(self, build: Callable[[], Codec]) -> None:
        self._build = build

    @cached_property
    def codec(self) -> Codec:
        try:
            return resolve_lazy(self._build())
        except Mismatch, RecursionError:
            raise
        except Exception as error:  # noqa: BLE001 - an annotation can be any object
            raise UnreadableAnnotation(f"its annotation cannot be read: {_type_name(error)}") from None

    def encode(self, value: Any) -> Any:
        return self.codec.encode(value)

    def decode(self, raw: Any) -> Any:
        return self.codec.decode(raw)

    def fits(self, raw: Any) -> bool:
        return self.codec.fits(raw)


def resolve_lazy(codec: Codec) -> Codec:
    return codec.codec if isinstance(codec, LazyCodec) else codec


@dataclass
class Scalar(Codec):
    """A type that is written as text."""

    cls: type
    write: Callable[[Any], str]
    read: Callable[[Any], Any]
    takes_numbers: bool = False

    def encode(self, value: Any) -> Any:
        if not (isinstance(value, self.cls) or (self.cls is Decimal and type(value) is int)):
            raise _unexpected(self.cls.__name__, value)
        return self.write(value)

    def decode(self, raw: Any) -> Any:
        if type(raw) is str or (self.takes_numbers and type(raw) in (int, float, Digits)):
            with suppress(ValueError, ArithmeticError):
                return self.read(raw)
        raise Mismatch(f"expected a valid {self.cls.__name__}")

    def round_trips(self, raw: Any) -> bool:
        """Return whether `raw` is in exactly the format that `encode` writes. `decode` also accepts other formats."""
        with suppress(Mismatch):
            return bool(self.write(self.decode(raw)) == raw)
        return False


@dataclass
class EnumCodec(Codec):
    """Encodes an enum member as its value, or as its name if any value of the enum is not a JSON scalar."""

    cls: type[Enum]

    @cached_property
    def _by_name(self) -> bool:
        return any(type(member.value) not in SCALARS for member in self.cls)

    def encode(self, value: Any) -> Any:
        if not isinstance(value, self.cls):
            raise _unexpected(self.cls.__name__, value)
        return value.name if self._by_name else value.value

    def decode(self, raw: Any) -> Any:
        with suppress(ValueError, KeyError, TypeError):
            return self.cls[raw] if self._by_name else self.cls(PLAIN.decode(raw))
        raise Mismatch(f"expected a member of {self.cls.__name__}", is_other_version=True)


@dataclass
class LiteralValue(Codec):
    """A `Literal`."""

    values: tuple[Any, ...]

    def encode(self, value: Any) -> Any:
        if value not in self.values:
            raise Mismatch("expected one of the values of its Literal")
        return EnumCodec(type(value)).encode(value) if isinstance(value, Enum) else PLAIN.encode(value)

    def decode(self, raw: Any) -> Any:
        for value in self.values:
            encoded_value = self.encode(value)
            if type(encoded_value) is type(raw) and encoded_value == raw:
                return value
        raise Mismatch("expected one of the values of its Literal", is_other_version=True)


@dataclass
class CollectionCodec(Codec):
    """A list, a set, or a tuple of any length."""

    cls: Callable[[Iterable[Any]], Any]
    item_codec: Codec

    def encode(self, value: Any) -> Any:
        is_set = self.cls in (set, frozenset)
        if not isinstance(value, Set if is_set else list | tuple | deque):
            raise _unexpected("a set" if is_set else "a list or a tuple", value)
        with error_path("[…]"):
            items = [self.item_codec.encode(element) for element in value]
        # Sort sets, because their iteration order differs between processes.
        return sorted(items, key=repr) if is_set else items

    def decode(self, raw: Any) -> Any:
        if type(raw) is not list:
            raise Mismatch("expected an array")
        with error_path("[…]"):
            return _construct(self.cls, [self.item_codec.decode(element) for element in raw])

    def fits(self, raw: Any) -> bool:
        return self.cls is list and type(raw) is list and all(map(resolve_lazy(self.item_codec).fits, raw))


@dataclass
class FixedTuple(Codec):
    """A tuple with a type for each position. In a named tuple, the last `default_count` items have defaults."""

    cls: type
    item_codecs: Sequence[Codec]
    default_count: int = 0

    def encode(self, value: Any) -> Any:
        if not isinstance(value, self.cls) or len(value) != len(self.item_codecs):  # type: ignore[arg-type]
            raise _unexpected(f"{self.cls.__name__} with {len(self.item_codecs)} items", value)
        return list(self._convert_items(value, "encode"))

    def decode(self, raw: Any) -> Any:
        if type(raw) is not list or not 0 <= len(self.item_codecs) - len(raw) <= self.default_count:
            raise Mismatch(f"expected an array of {len(self.item_codecs)} items", is_other_version=type(raw) is list)
        items = tuple(self._convert_items(raw, "decode"))
        return items if self.cls is tuple else _construct(self.cls, *items)

    def _convert_items(self, items: Any, direction: str) -> Iterator[Any]:
        for index, (codec, element) in enumerate(zip(self.item_codecs, items, strict=False)):
            with error_path(f"[{index}]"):
                converted = getattr(codec, direction)(element)
            yield converted


@dataclass
class MappingCodec(Codec):
    """A mapping. Keys that are not strings are written as JSON text."""

    cls: Callable[[dict[Any, Any]], Any]
    key: Codec
    item_codec: Codec

    def encode(self, value: Any) -> Any:
        if not isinstance(value, Mapping):
            raise _unexpected("a mapping", value)
        with error_path("[…]"):
            return {self._write_key(key): self.item_codec.encode(element) for key, element in value.items()}

    def decode(self, raw: Any) -> Any:
        if type(raw) is not dict:
            raise Mismatch("expected an object")
        with error_path("[…]"):
            pairs = [(self._read_key(key), self.item_codec.decode(element)) for key, element in raw.items()]
            return self.cls(_construct(dict, pairs))

    def fits(self, raw: Any) -> bool:
        if self.cls is not dict or type(raw) is not dict:
            return False
        return all(map(resolve_lazy(self.key).fits, raw)) and all(map(resolve_lazy(self.item_codec).fits, raw.values()))

    @cached_property
    def _checked_key(self) -> Codec:
        return UnionCodec([self.key])

    def _write_key(self, key: Any) -> str:
        encoded_key = self._checked_key.encode(key)
        return encoded_key if isinstance(encoded_key, str) else json.dumps(encoded_key, separators=(",", ":"))

    def _read_key(self, text: str) -> Any:
        try:
            return self._checked_key.decode(text)
        except Mismatch:
            with suppress(ValueError):
                return self._checked_key.decode(json.loads(text))
            raise


class Field(NamedTuple):
    codec: Codec
    is_required: bool


@dataclass
class Dataclass(Codec):
    """A dataclass, as an object with the arguments of its constructor."""

    cls: type
    fields: Mapping[str, Field]

    def encode(self, value: Any) -> Any:
        if type(value) is not self.cls:
            raise _unexpected(self.cls.__name__, value)
        return self._convert_fields({name: getattr(value, name) for name in self.fields}, "encode")

    def decode(self, raw: Any) -> Any:
        self._check_required(raw)
        if unknown_count := len(raw.keys() - self.fields.keys()):
            raise Mismatch(
                f"expected the fields of {self.cls.__name__}: {unknown_count} unknown", is_other_version=True
            )
        return _construct(self.cls, **self._convert_fields(raw, "decode"))

    def _check_required(self, values: Any) -> None:
        if not isinstance(values, dict):
            raise Mismatch(f"expected an object with the fields of {self.cls.__name__}")
        if missing := ", ".join(
            name for name, field in self.fields.items() if field.is_required and name not in values
        ):
            raise Mismatch(f"expected the fields of {self.cls.__name__}: {missing} missing", is_other_version=True)

    def _convert_fields(self, values: Mapping[str, Any], direction: str) -> dict[str, Any]:
        converted = {}
        for name, value in values.items():
            field = self.fields.get(name)
            with error_path(f".{name}" if field else "[…]"):
                converted[name] = getattr(field.codec if field else PLAIN, direction)(value)
        return converted


class TypedDictCodec(Dataclass):
    """A `TypedDict`. Undeclared keys are allowed."""

    def encode(self, value: Any) -> Any:
        self._check_required(value)
        PLAIN.encode(dict.fromkeys(value))
        return self._convert_fields(value, "encode")

    def decode(self, raw: Any) -> Any:
        self._check_required(raw)
        return self._convert_fields(raw, "decode")


@dataclass
class UnionCodec(Codec):
    """A union. JSON does not record the type, so the first member that accepts a value converts it. Plain JSON is tried
    last.
    """

    alternatives: Sequence[Codec]

    @cached_property
    def members(self) -> list[Codec]:
        codecs = [resolve_lazy(codec) for codec in self.alternatives]
        members = [
            member for codec in codecs for member in (codec.members if isinstance(codec, UnionCodec) else [codec])
        ]
        return sorted(members, key=lambda codec: isinstance(codec, PlainJson))

    def encode(self, value: Any) -> Any:
        # Try exact types first, because an int also fits the Decimal codec, and a datetime is also a date.
        members = sorted(self.members, key=lambda codec: isinstance(codec, Scalar) and type(value) is not codec.cls)
        return self._try_members(members, value, "encode")

    def decode(self, raw: Any) -> Any:
        members = sorted(self.members, key=lambda codec: isinstance(codec, Scalar) and type(raw) is not str)
        # The datetime codec also parses dates, so prefer the codec that would have written exactly this text.
        scalars = [codec for codec in members if isinstance(codec, Scalar)]
        if len(scalars) > 1:
            exact_codec = next((codec for codec in scalars if codec.round_trips(raw)), None)
            if exact_codec is not None:
                members = [codec for codec in members if codec is exact_codec or not isinstance(codec, Scalar)]
        try:
            return self._try_members(members, raw, "decode")
        except Mismatch:
            for codec in members:
                if isinstance(codec, JsonScalar):
                    with suppress(Mismatch):
                        return codec.convert(raw)
            raise

    def fits(self, raw: Any) -> bool:
        return any(
            isinstance(raw, codec.types) if isinstance(codec, PlainJson) else codec.fits(raw) for codec in self.members
        )

    def _try_members(self, members: Sequence[Codec], value: Any, direction: str) -> Any:
        errors = []
        for codec in members:
            if not isinstance(codec, PlainJson) or isinstance(value, codec.types):
                try:
                    return getattr(codec, direction)(value)
                except Mismatch as error:
                    errors.append(error)
        if not errors:
            raise _unexpected("a type that its annotation names, and that jobs convert", value)
        raise max(errors, key=lambda error: (error.is_refusal, error.is_other_version, len(error.path)))


def check_same(original: Any, restored: Any) -> None:
    """Raise `Mismatch` unless the restored value equals the original. Lists and tuples count as the same type."""
    names = field_names(original)
    if names is not None and type(original) is type(restored):
        for name in (*names, *_private_names_with_default_value(restored)):
            with error_path(f".{name}"):
                check_same(getattr(original, name, None), getattr(restored, name, None))
    elif isinstance(original, Mapping) and isinstance(restored, Mapping) and original.keys() == restored.keys():
        with error_path("[…]"):
            for key, value in original.items():
                check_same(value, restored[key])
    elif _are_comparable_sequences(original, restored):
        with error_path("[…]"):
            for pair in zip(original, restored, strict=True):
                check_same(*pair)
    elif hasattr(original, "get_secret_value") and original != restored:
        raise Mismatch("expected no secret, because a payload is stored as plain text: pass what the job finds it by")
    elif not _is_same_value(original, restored):
        difference = "with another value" if type(original) is type(restored) else f"as {_type_name(restored)}"
        raise Mismatch(
            f"expected a value that its JSON restores, but this {_type_name(original)} would arrive {difference}"
        )


def field_names(value: Any) -> Iterable[str] | None:
    """Return the fields of a dataclass or a pydantic model that make up its value."""
    if is_dataclass(value):
        return [field.name for field in fields(value) if field.init or field.compare]
    attribute = "model_fields" if hasattr(type(value), "model_dump") else "__fields__"
    model_fields = getattr(type(value), attribute, None)
    if not isinstance(model_fields, dict):
        return None
    extra_fields = getattr(value, "model_extra", None) or ()
    return [*model_fields, *extra_fields]


def _private_names_with_default_value(model: Any) -> Iterator[str]:
    """Yield the names of a model's private attributes that still have their plain default.

    JSON omits private attributes, so a caller's change to these would be lost. Attributes that the model builds for
    itself, such as a lock, are skipped.
    """
    for name, attribute in getattr(type(model), "__private_attributes__", {}).items():
        if attribute.default_factory is None and getattr(model, name, attribute.default) == attribute.default:
            yield name


def _are_comparable_sequences(original: Any, restored: Any) -> bool:
    if not (isinstance(original, list | tuple | deque) and isinstance(restored, list | tuple | deque)):
        return False
    return len(original) == len(restored) and (type(original) is type(restored) or not hasattr(restored, "_fields"))


def _is_same_value(original: Any, restored: Any) -> bool:
    if isinstance(original, datetime | time) and isinstance(restored, datetime | time):
        # Compare the text, because Python never treats times of different zones as equal during the repeated hour at
        # the end of daylight saving time.
        return original.isoformat() == restored.isoformat()
    if isinstance(original, Decimal) and isinstance(restored, Decimal):
        return original.compare_total(restored) == 0 or original == restored
    if isinstance(restored, Enum) or hasattr(restored, "_fields"):
        return original is restored
    return bool(original == restored)


def _construct(cls: Any, /, *args: Any, **kwargs: Any) -> Any:
    try:
        return cls(*args, **kwargs)
    except Exception as error:  # noqa: BLE001 - the application's constructor may quote the value
        raise Mismatch(
            f"expected what {cls.__name__} takes, but it raised {_type_name(error)}", is_refusal=True
        ) from None


def _unexpected(expected: str, value: Any) -> Mismatch:
    return Mismatch(f"expected {expected}, got {_type_name(value)}")


def _type_name(value: Any) -> str:
    return "float" if type(value) is Digits else type(value).__name__
