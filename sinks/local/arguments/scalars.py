"""The types of the standard library that are written as text."""

import re
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path, PurePath, PurePosixPath
from typing import Any, Final
from uuid import UUID

from sinks.basics.durations import parse_duration
from sinks.local.arguments.codecs import Digits, Mismatch, Scalar

_AMOUNT: Final = r"(?:([0-9]+(?:\.[0-9]+)?){})?"
_DURATION: Final = re.compile(f"(-?)P(?=T?[0-9]){_AMOUNT * 2}(?:T{_AMOUNT * 3})?".format(*"WDHMS"))
"""A duration of ISO 8601, without months and years, whose lengths vary."""
_UNITS_S: Final = (7 * 86_400, 86_400, 3_600, 60, 1)


def _write_date(value: date) -> str:
    if isinstance(value, datetime):
        raise Mismatch("expected date, got datetime")
    return value.isoformat()


def _read_time(text: str) -> time:
    # Python would read "2026-12-30" as 20:26 in some zone.
    if text[2:3] != ":":
        raise ValueError
    return time.fromisoformat(text)


def _write_duration(value: timedelta) -> str:
    length = abs(value)
    seconds = f"{length.seconds}.{length.microseconds:06}".rstrip("0").removesuffix(".")
    sign = "-" if value.days < 0 else ""
    days = f"{length.days}D" if length.days else ""
    return f"{sign}P{days}T{seconds}S"


def _read_duration(raw: Any) -> timedelta:
    if not isinstance(raw, str):
        return timedelta(seconds=raw)
    if match := _DURATION.fullmatch(raw):
        seconds = sum(Decimal(amount or 0) * unit for amount, unit in zip(match.groups()[1:], _UNITS_S, strict=True))
        return timedelta(microseconds=round(seconds * 10**6)) * (-1 if match[1] else 1)
    if raw.strip().lower().startswith("p"):
        raise ValueError
    return timedelta(seconds=parse_duration(raw))


def _read_decimal(raw: Any) -> Decimal:
    return Decimal(raw.text if isinstance(raw, Digits) else str(raw))


TEXT_TYPES: Final = {
    codec.cls: codec
    for codec in (
        Scalar(UUID, str, UUID),
        Scalar(date, _write_date, date.fromisoformat),
        Scalar(datetime, lambda value: value.isoformat(), datetime.fromisoformat),
        Scalar(time, lambda value: value.isoformat(), _read_time),
        Scalar(timedelta, _write_duration, _read_duration, takes_numbers=True),
        Scalar(Decimal, str, _read_decimal, takes_numbers=True),
        *(Scalar(cls, str, cls) for cls in (Path, PurePath, PurePosixPath)),
    )
}
