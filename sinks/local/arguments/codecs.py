"""The conversions between JSON and the values of one type each.

An error names types, parameters and fields, which are code. It never has a value or a key, which are data.
"""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager, suppress
from dataclasses import dataclass, fields, is_dataclass
from datetime import datetime, time
from decimal import Decimal
from enum import Enum
from functools import cached_property
from typing import Any, Final, NamedTuple

SCALARS: Final = frozenset({str, int, float, bool, type(None)})


class Mismatch(Exception):
    """A value is not what its annotation says.

    Args:
        is_other_version: True if a name or a member is unknown or missing, as after a change of the code.
        is_refusal: True if the value has the right form, but a constructor or a validator has refused it. That may
            depend on the time or on other data, so no deployment needs to cure it.
    """

    def __init__(self, problem: str, *, is_other_version: bool = False, is_refusal: bool = False) -> None:
        super().__init__(problem)
        self.is_other_version, self.is_refusal = is_other_version, is_refusal
        self.path = ""


@contextmanager
def inside(step: str) -> Iterator[None]:
    """Put a step, such as ".city", before the path of a `Mismatch`."""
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


@dataclass
class PlainJson(Codec):
    """JSON as it is. Only a union checks the `types`, to choose its member."""

    types: tuple[type, ...] = (object,)

    def encode(self, value: Any) -> Any:
        if isinstance(value, dict):
            if not all(isinstance(key, str) for key in value):
                raise Mismatch("expected text as keys, or an annotation that restores them, such as dict[int, str]")
            return {key: self.encode(one) for key, one in value.items()}
        if isinstance(value, list | tuple):
            return [self.encode(one) for one in value]
        if value is None or isinstance(value, str | int | float):
            return value if type(value) in SCALARS else json.loads(json.dumps(value))
        raise Mismatch(f"expected JSON, got {_name(value)}: convert it, or annotate it with a type that jobs convert")

    def decode(self, raw: Any) -> Any:
        if type(raw) is dict:
            return {key: self.decode(one) for key, one in raw.items()}
        if type(raw) is list:
            return [self.decode(one) for one in raw]
        return float(raw) if type(raw) is Digits else raw


PLAIN: Final = PlainJson()


class Later(Codec):
    """An annotation that is read at its first use. So it may contain itself, or name what is defined further down."""

    def __init__(self, build: Callable[[], Codec]) -> None:
        self._build = build

    @cached_property
    def codec(self) -> Codec:
        try:
            return settled(self._build())
        except (Mismatch, RecursionError):
            raise
        except Exception as error:  # noqa: BLE001 - an annotation can be any object
            raise Mismatch(f"its annotation cannot be read: {_name(error)}") from None

    def encode(self, value: Any) -> Any:
        return self.codec.encode(value)

    def decode(self, raw: Any) -> Any:
        return self.codec.decode(raw)


def settled(codec: Codec) -> Codec:
    return codec.codec if isinstance(codec, Later) else codec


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

    def writes(self, raw: Any) -> bool:
        """Return whether `encode` gives exactly this for some value. `decode` takes further forms."""
        with suppress(Mismatch):
            return bool(self.write(self.decode(raw)) == raw)
        return False


@dataclass
class Member(Codec):
    """An enum, by its member's value. If JSON cannot hold all values, the members' names stand for them."""

    cls: type[Enum]

    @cached_property
    def _by_name(self) -> bool:
        return any(type(one.value) not in SCALARS for one in self.cls)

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
        return Member(type(value)).encode(value) if isinstance(value, Enum) else PLAIN.encode(value)

    def decode(self, raw: Any) -> Any:
        for value in self.values:
            if type(written := self.encode(value)) is type(raw) and written == raw:
                return value
        raise Mismatch("expected one of the values of its Literal", is_other_version=True)


@dataclass
class Items(Codec):
    """A list, a set, or a tuple of any length."""

    cls: Callable[[Iterable[Any]], Any]
    item: Codec

    def encode(self, value: Any) -> Any:
        is_set = self.cls in (set, frozenset)
        if not isinstance(value, Set if is_set else list | tuple | deque):
            raise _unexpected("a set" if is_set else "a list or a tuple", value)
        with inside("[…]"):
            items = [self.item.encode(one) for one in value]
        # The order of a set differs from process to process.
        return sorted(items, key=repr) if is_set else items

    def decode(self, raw: Any) -> Any:
        if type(raw) is not list:
            raise Mismatch("expected an array")
        with inside("[…]"):
            return _built(self.cls, [self.item.decode(one) for one in raw])


@dataclass
class FixedTuple(Codec):
    """A tuple with a type for each place. In a named tuple, the last `optional` places have defaults."""

    cls: type
    places: Sequence[Codec]
    optional: int = 0

    def encode(self, value: Any) -> Any:
        if not isinstance(value, self.cls) or len(value) != len(self.places):  # type: ignore[arg-type]
            raise _unexpected(f"{self.cls.__name__} with {len(self.places)} items", value)
        return list(self._each(value, "encode"))

    def decode(self, raw: Any) -> Any:
        if type(raw) is not list or not 0 <= len(self.places) - len(raw) <= self.optional:
            raise Mismatch(f"expected an array of {len(self.places)} items", is_other_version=type(raw) is list)
        items = tuple(self._each(raw, "decode"))
        return items if self.cls is tuple else _built(self.cls, *items)

    def _each(self, items: Any, direction: str) -> Iterator[Any]:
        for at, (codec, one) in enumerate(zip(self.places, items, strict=False)):
            with inside(f"[{at}]"):
                converted = getattr(codec, direction)(one)
            yield converted


@dataclass
class Table(Codec):
    """A mapping. A key that is no text is written as its JSON."""

    cls: Callable[[dict[Any, Any]], Any]
    key: Codec
    item: Codec

    def encode(self, value: Any) -> Any:
        if not isinstance(value, Mapping):
            raise _unexpected("a mapping", value)
        with inside("[…]"):
            return {self._write_key(key): self.item.encode(one) for key, one in value.items()}

    def decode(self, raw: Any) -> Any:
        if type(raw) is not dict:
            raise Mismatch("expected an object")
        with inside("[…]"):
            pairs = [(self._read_key(key), self.item.decode(one)) for key, one in raw.items()]
            return self.cls(_built(dict, pairs))

    @cached_property
    def _checked_key(self) -> Codec:
        return OneOf([self.key])

    def _write_key(self, key: Any) -> str:
        written = self._checked_key.encode(key)
        return written if isinstance(written, str) else json.dumps(written, separators=(",", ":"))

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
        return self._each({name: getattr(value, name) for name in self.fields}, "encode")

    def decode(self, raw: Any) -> Any:
        self._check_required(raw)
        if unknown := len(raw.keys() - self.fields.keys()):
            raise Mismatch(f"expected the fields of {self.cls.__name__}: {unknown} unknown", is_other_version=True)
        return _built(self.cls, **self._each(raw, "decode"))

    def _check_required(self, given: Any) -> None:
        if not isinstance(given, dict):
            raise Mismatch(f"expected an object with the fields of {self.cls.__name__}")
        if missing := ", ".join(name for name, one in self.fields.items() if one.is_required and name not in given):
            raise Mismatch(f"expected the fields of {self.cls.__name__}: {missing} missing", is_other_version=True)

    def _each(self, given: Mapping[str, Any], direction: str) -> dict[str, Any]:
        converted = {}
        for name, one in given.items():
            field = self.fields.get(name)
            with inside(f".{name}" if field else "[…]"):
                converted[name] = getattr(field.codec if field else PLAIN, direction)(one)
        return converted


class Keys(Dataclass):
    """A `TypedDict`. It may have further keys."""

    def encode(self, value: Any) -> Any:
        self._check_required(value)
        PLAIN.encode(dict.fromkeys(value))
        return self._each(value, "encode")

    def decode(self, raw: Any) -> Any:
        self._check_required(raw)
        return self._each(raw, "decode")


@dataclass
class OneOf(Codec):
    """A union. JSON does not tell the member, so the first that takes a value gets it. Plain JSON comes last."""

    given: Sequence[Codec]

    @cached_property
    def members(self) -> list[Codec]:
        found = [settled(one) for one in self.given]
        flat = [inner for one in found for inner in (one.members if isinstance(one, OneOf) else [one])]
        return sorted(flat, key=lambda one: isinstance(one, PlainJson))

    def encode(self, value: Any) -> Any:
        # A Decimal takes a whole number too, and a date takes a datetime, but only if no other member does.
        members = sorted(self.members, key=lambda one: isinstance(one, Scalar) and type(value) is not one.cls)
        return self._first(members, value, "encode")

    def decode(self, raw: Any) -> Any:
        members = sorted(self.members, key=lambda one: isinstance(one, Scalar) and type(raw) is not str)
        # A datetime takes the text of a date too, but only if no other type writes that text.
        scalars = [one for one in members if isinstance(one, Scalar)]
        if len(scalars) > 1 and (writer := next((one for one in scalars if one.writes(raw)), None)):
            members = [one for one in members if one is writer or not isinstance(one, Scalar)]
        return self._first(members, raw, "decode")

    def _first(self, members: Sequence[Codec], given: Any, direction: str) -> Any:
        errors = []
        for one in members:
            if not isinstance(one, PlainJson) or isinstance(given, one.types):
                try:
                    return getattr(one, direction)(given)
                except Mismatch as error:
                    errors.append(error)
        if not errors:
            raise _unexpected("a type that its annotation names, and that jobs convert", given)
        raise max(errors, key=lambda error: (error.is_refusal, error.is_other_version, len(error.path)))


def check_same(sent: Any, arrived: Any) -> None:
    """Raise `Mismatch` unless a value arrives as it was sent. A list and a tuple count as the same."""
    if (names := field_names(sent)) is not None and type(sent) is type(arrived):
        for name in (*names, *_private_at_default(arrived)):
            with inside(f".{name}"):
                check_same(getattr(sent, name, None), getattr(arrived, name, None))
    elif isinstance(sent, Mapping) and isinstance(arrived, Mapping) and sent.keys() == arrived.keys():
        with inside("[…]"):
            for key, one in sent.items():
                check_same(one, arrived[key])
    elif _are_alike_sequences(sent, arrived):
        with inside("[…]"):
            for pair in zip(sent, arrived, strict=True):
                check_same(*pair)
    elif hasattr(sent, "get_secret_value") and sent != arrived:
        raise Mismatch("expected no secret, because a payload is stored as plain text: pass what the job finds it by")
    elif not _is_same_value(sent, arrived):
        other = "with another value" if type(sent) is type(arrived) else f"as {_name(arrived)}"
        raise Mismatch(f"expected a value that its JSON restores, but this {_name(sent)} would arrive {other}")


def field_names(value: Any) -> Iterable[str] | None:
    """Return the fields of a dataclass or a pydantic model that make up its value."""
    if is_dataclass(value):
        return [one.name for one in fields(value) if one.init or one.compare]
    declared = getattr(type(value), "model_fields" if hasattr(type(value), "model_dump") else "__fields__", None)
    return [*declared, *(getattr(value, "model_extra", None) or ())] if isinstance(declared, dict) else None


def _private_at_default(model: Any) -> Iterator[str]:
    """Yield the private attributes that a model has not built for itself, as it would a lock. JSON has none of them."""
    for name, one in getattr(type(model), "__private_attributes__", {}).items():
        if one.default_factory is None and getattr(model, name, one.default) == one.default:
            yield name


def _are_alike_sequences(sent: Any, arrived: Any) -> bool:
    if not (isinstance(sent, list | tuple | deque) and isinstance(arrived, list | tuple | deque)):
        return False
    return len(sent) == len(arrived) and (type(sent) is type(arrived) or not hasattr(arrived, "_fields"))


def _is_same_value(sent: Any, arrived: Any) -> bool:
    if isinstance(sent, datetime | time) and isinstance(arrived, datetime | time):
        # In the hour that a clock repeats, times of different zones are never equal.
        return sent.isoformat() == arrived.isoformat()
    if isinstance(sent, Decimal) and isinstance(arrived, Decimal):
        return sent.compare_total(arrived) == 0 or sent == arrived
    if isinstance(arrived, Enum) or hasattr(arrived, "_fields"):
        return sent is arrived
    return bool(sent == arrived)


def _built(cls: Any, /, *args: Any, **kwargs: Any) -> Any:
    try:
        return cls(*args, **kwargs)
    except Exception as error:  # noqa: BLE001 - the application's constructor may quote the value
        raise Mismatch(f"expected what {cls.__name__} takes, but it raised {_name(error)}", is_refusal=True) from None


def _unexpected(expected: str, value: Any) -> Mismatch:
    return Mismatch(f"expected {expected}, got {_name(value)}")


def _name(value: Any) -> str:
    return "float" if type(value) is Digits else type(value).__name__
