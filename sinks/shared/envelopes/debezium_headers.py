"""Encodes a column's value as Debezium does in a header, with its default modes and `SimpleHeaderConverter`.

The input is the value as PostgreSQL's `to_jsonb` gives it. The tests compare each type with Debezium 3.6.1.
"""

import base64
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any, Final, Literal

from sinks.wire import digits_kept, header_text

ColumnType = Literal[
    "text", "jsonb", "array", "bytea", "float", "date", "time", "time(3)", "timestamp", "timestamp(3)",
    "timestamptz", "timestamptz(3)", "timestamptz(0)",
]  # fmt: skip

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_INFINITIES_US: Final = {"infinity": 9223372036825200000, "-infinity": -9223372036832400000}
_PRECISIONS: Final = {"": "microseconds", "3)": "milliseconds", "0)": "seconds"}


def encode(value: Any, column_type: ColumnType) -> str:
    """Return the header's text. Raises `ValueError` or `ArithmeticError` if the value is not of this type."""
    name, _, precision = column_type.partition("(")
    text = header_text(value)
    match name:
        case "jsonb":
            text = _jsonb(value)
        case "bytea":
            text = base64.b64encode(bytes.fromhex(text.removeprefix("\\x"))).decode()
        case "float":
            text = _java_double(Decimal(text).normalize())
        case "date":
            text = str((date.fromisoformat(text) - _EPOCH.date()).days)
        case "time":
            hours, minutes, seconds = map(Decimal, text.split(":"))
            text = str(int((hours * 3600 + minutes * 60 + seconds) * (10**3 if precision else 10**6)))
        case "timestamp":
            time_us = _INFINITIES_US.get(text) or (_in_utc(text) - _EPOCH) // timedelta(microseconds=1)
            text = str(time_us // 1000 if precision else time_us)
        case "timestamptz" if text not in _INFINITIES_US:
            text = _in_utc(text).isoformat(timespec=_PRECISIONS[precision]).replace("+00:00", "Z")
    return text


def _in_utc(text: str) -> datetime:
    time = datetime.fromisoformat(text)
    return time.astimezone(UTC) if time.tzinfo else time.replace(tzinfo=UTC)


def _jsonb(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{digits_kept(name)}: {_jsonb(member)}" for name, member in value.items()) + "}"
    return f"[{', '.join(map(_jsonb, value))}]" if isinstance(value, list) else digits_kept(value)


def _java_double(number: Decimal) -> str:
    if not number.is_finite():
        return str(number)
    digits, mark, exponent = format(number, "f" if number.adjusted() in range(-3, 7) else "E").partition("E")
    return (digits if "." in digits else f"{digits}.0") + mark + exponent.lstrip("+")
