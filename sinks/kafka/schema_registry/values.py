"""Converts JSON values to the scalar types of Avro and Protobuf. Only a float is ever rounded.

The serializers' own conversions cut digits off and quote values in their errors, so no value reaches them unchecked.
"""

import base64
import json
import math
import re
import struct
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any, Final, NoReturn

from sinks.wire import quoted

INT32: Final = range(-(2**31), 2**31)
INT64: Final = range(-(2**63), 2**63)
NANOS_PER_SECOND: Final = 10**9
MAX_DIGITS: Final = 1000
"""The maximum number of digits before or after the point. `1e999999999` must not fill the memory."""

_NUMBER: Final = re.compile(r"[+-]?[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]{1,9})?")
_NON_FINITE: Final = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
_CLOCK: Final = r"([01]\d|2[0-3]):([0-5]\d)(?::([0-5]\d)(?:\.(\d{1,30}))?)?"
_TIME: Final = re.compile(_CLOCK, re.ASCII)
_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)
_TIMESTAMP: Final = re.compile(rf"({_DATE.pattern})[Tt ]({_CLOCK}) ?(?P<zone>[Zz]|UTC|[+-][\d:]{{2,8}})?", re.ASCII)
_FIELD_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_-]{0,63}")


class Mismatch(Exception):
    """A value does not fit its schema. Neither `problem` nor `path` contains any of the payload's values."""

    def __init__(self, problem: str, *path: str | int) -> None:
        super().__init__(problem)
        self.problem = problem
        self.path = path
        """The location of the value in the payload: field names and array indexes, from the root. `*` replaces a map
        key or another name that may be payload data.
        """

    def inside(self, step: str | int) -> Mismatch:
        """Return a copy with `step`, a field name or an array index, put at the front of its path."""
        return type(self)(self.problem, step, *self.path)

    def __str__(self) -> str:
        path = "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in self.path[-20:])
        return f"field {path.removeprefix('.')}: {self.problem}" if path else self.problem


class Ambiguous(Mismatch):
    """A value fits several types that a consumer tells apart, and nothing says which one is meant."""


def no_such_record(name: str) -> Mismatch:
    """Return the mismatch for a `record_name` that names none of the schema's types, or several."""
    return Mismatch(f"the record name {quoted(name)} is not the name of exactly one type that the schema offers")


def is_called(full_name: str, name: str) -> bool:
    """Return whether `name` is a type's full name, or that name without some of its leading parts."""
    return f".{full_name}".endswith(f".{name}")


def unknown_field(name: str) -> Mismatch:
    """Return the mismatch for a field that the schema lacks. A name that is no plain identifier may be payload data,
    and is shown as `*`.
    """
    return Mismatch("the schema has no such field", name if _FIELD_NAME.fullmatch(name) else "*")


def wrong_type(expected: str, value: Any) -> Mismatch:
    """Return the mismatch for a value of the wrong JSON type. It names the type, not the value."""
    names = {type(None): "null", bool: "a boolean", str: "a string", list: "an array", dict: "an object"}
    return Mismatch(f"expected {expected}, got {names.get(type(value), 'a number')}")


def parse(text: bytes | str) -> Any:
    """Parse JSON without rounding: a whole number becomes an `int`, any other a `Decimal`. Raises `Mismatch`."""
    try:
        return _DECODER.decode(text if isinstance(text, str) else text.decode())
    except ValueError, ArithmeticError:
        raise Mismatch("it is not valid JSON, or has a number with thousands of digits") from None


def _parse_number(text: str) -> int | Decimal:
    number = Decimal(text)
    if number.is_zero():
        return number if number.is_signed() else 0
    return int(number) if 0 <= number.adjusted() < MAX_DIGITS and number == number.to_integral_value() else number


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(name)


_DECODER: Final = json.JSONDecoder(parse_float=_parse_number, parse_constant=_refuse_constant)


def unquoted(value: Any) -> Any:
    """Return the number in a string such as `"19.90"`. Any other value is returned unchanged."""
    return _parse_number(value) if isinstance(value, str) and _NUMBER.fullmatch(value) else value


def boolean(value: Any) -> bool:
    if not isinstance(value, bool):
        raise wrong_type("true or false", value)
    return value


def string(value: Any) -> str:
    if not isinstance(value, str):
        raise wrong_type("a string", value)
    if not value.isascii():
        try:
            value.encode()
        except UnicodeEncodeError:
            raise Mismatch("the string has half of a surrogate pair, which UTF-8 cannot hold") from None
    return value


def binary(value: Any) -> bytes:
    """Return the bytes of a string in base64, or in PostgreSQL's hexadecimal form for `bytea`. Raises `Mismatch`."""
    text = string(value)
    try:
        if text.startswith("\\x"):
            return bytes.fromhex(text[2:])
        text = "".join(text.split())  # PostgreSQL's encode() breaks lines.
        return base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
    except ValueError:
        raise Mismatch("expected bytes in base64, or in hexadecimal after \\x") from None


def integer(value: Any, valid_range: range) -> int:
    """Return a parsed JSON value as an `int`. Raises `Mismatch` unless it is a whole number within `valid_range`."""
    if type(value) is int and value in valid_range:
        return value
    if type(value) not in (int, Decimal):
        raise wrong_type("an integer", value)
    if value == 0:
        return 0
    if valid_range.start <= value < valid_range.stop:
        raise Mismatch("expected an integer, got a number with a fraction")
    raise Mismatch(f"the number is outside the range from {valid_range.start} to {valid_range.stop - 1}")


def floating(value: Any, bits: int) -> float:
    """Return the float of `bits` (32 or 64) bits that is nearest to a parsed JSON number. Raises `Mismatch` if that is
    infinite. The strings "NaN", "Infinity" and "-Infinity" are accepted too.
    """
    if isinstance(value, str) and value in _NON_FINITE:
        return _NON_FINITE[value]
    if type(value) not in (int, Decimal):
        raise wrong_type("a number", value)
    try:
        result: float = float(value) if bits == 64 else struct.unpack("<f", struct.pack("<f", float(value)))[0]
    except OverflowError:
        result = math.inf
    if math.isinf(result):
        raise Mismatch(f"the number is too large for a {bits}-bit float")
    return result


def keeps_digits(value: int | Decimal, nearest: float) -> bool:
    """Return whether the float `nearest` preserves every digit written in `value`. A 32-bit float does so for 0.1."""
    digits = len(bytes(Decimal(value).as_tuple().digits).rstrip(b"\0"))
    return value in (Decimal(repr(nearest)), Decimal(f"{nearest:.{max(digits - 1, 0)}e}"))


def decimal_number(value: Any) -> Decimal:
    """Return a number, or a string that holds one, as a `Decimal`. Raises `Mismatch` for any other value, or one beyond
    `MAX_DIGITS`.
    """
    number = unquoted(value)
    if type(number) not in (int, Decimal):
        raise wrong_type("a decimal number", value)
    result = Decimal(number)
    if result.adjusted() >= MAX_DIGITS or int(result.as_tuple().exponent) < -MAX_DIGITS:
        raise Mismatch(f"the number has more than {MAX_DIGITS} digits")
    return result


def unscaled(number: Decimal, scale: int) -> int:
    """Return `number` × 10**`scale` exactly. Raises `Mismatch` if that is not a whole number."""
    numerator, denominator = number.as_integer_ratio()  # `Decimal` arithmetic would round to 28 digits.
    result, remainder = divmod(numerator * int(10**scale), denominator)
    if remainder:
        raise Mismatch(f"the number has more than {scale} digits after the point")
    return result


def scaled(value: Any) -> tuple[bytes, int]:
    """Return a decimal number as its digits in two's complement, and how many of them are after the point."""
    number = decimal_number(value)
    scale = max(0, -int(number.as_tuple().exponent))
    return twos_complement(unscaled(number, scale)), scale


def varint(number: int) -> bytes:
    """Return a number that is not negative in the zigzag encoding of Avro's `long` and Protobuf's `sint64`."""
    rest = 2 * number
    data = bytearray()
    while rest > 127:
        rest, low = divmod(rest, 128)
        data.append(128 + low)
    return bytes([*data, rest])


def twos_complement(number: int, size: int | None = None) -> bytes:
    """Return `number` in big-endian two's complement, in `size` bytes; by default in the fewest bytes that hold it."""
    if not size:
        magnitude = number if number >= 0 else ~number
        size = magnitude.bit_length() // 8 + 1
    return number.to_bytes(size, signed=True)


def epoch_days(value: Any) -> int:
    """Return the days since 1970 of a date such as `2026-01-31`."""
    try:
        if _DATE.fullmatch(string(value)):
            return (date.fromisoformat(value) - date(1970, 1, 1)).days
    except ValueError:
        pass
    raise Mismatch("expected a date as YYYY-MM-DD")


def day_nanos(value: Any) -> int:
    """Return the nanoseconds since midnight of a time such as `12:00:00.5`."""
    match = _TIME.fullmatch(string(value))
    if match is None:
        raise Mismatch("expected a time as HH:MM:SS")
    hours, minutes, seconds, fraction = match.groups("0")
    if fraction[9:].strip("0"):
        raise Mismatch("the time is more precise than nanoseconds")
    return (int(hours) * 3600 + int(minutes) * 60 + int(seconds)) * NANOS_PER_SECOND + int(fraction[:9].ljust(9, "0"))


def epoch_nanos(value: Any, *, local: bool = False) -> int:
    """Return the nanoseconds since 1970 of an ISO 8601 timestamp. It must have a UTC offset; with `local` it must have
    none, and is read as UTC. Raises `Mismatch`.
    """
    match = _TIMESTAMP.fullmatch(string(value))
    if match is None:
        raise Mismatch("expected a timestamp in ISO 8601")
    zone = match["zone"]
    if local and zone is not None:
        raise Mismatch("expected a timestamp without a UTC offset")
    if not local and zone is None:
        raise Mismatch("expected a timestamp with a UTC offset")
    offset = timedelta()
    if zone and zone[0] in "+-":
        try:
            offset = datetime.fromisoformat(f"2000-01-01T00:00{zone}").utcoffset() or offset
        except ValueError:
            raise Mismatch("the timestamp's UTC offset is invalid") from None
    return (epoch_days(match[1]) * 86_400 - int(offset.total_seconds())) * NANOS_PER_SECOND + day_nanos(match[2])
