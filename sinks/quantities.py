"""Durations and sizes as people write them: `"30s"` is 30.0 seconds, `"4MiB"` is 4194304 bytes.

Every format that the relay prints can also be parsed. docs/reference/input.md lists the formats.

The grammar is our own. `pytimeparse` does not read milliseconds, `durationpy` does not read `7 days`, and
`humanfriendly` does not read `1h30m`. Pydantic's `ByteSize` reads `1,5MB` as one byte.
"""

import re
from collections.abc import Mapping
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Final

from pydantic import BeforeValidator, PlainSerializer

from sinks.basics.durations import DAY as _DAY
from sinks.basics.durations import LONGEST, NUMBER, SECONDS_PER_UNIT, parse_duration, parse_number, trimmed

__all__ = [
    "LARGEST",
    "LONGEST",
    "NUMBER",
    "Seconds",
    "Size",
    "about_duration",
    "about_size",
    "ambiguity",
    "format_duration",
    "format_size",
    "parse_duration",
    "parse_number",
    "parse_size",
]

LARGEST: Final = 2**31 - 1
"""The largest count or size, so that every number fits PostgreSQL's `integer`."""

_BYTES_PER_UNIT: Final = {
    **dict.fromkeys(("", "b", "byte", "bytes"), Decimal(1)),
    **{
        name: Decimal(base**power)
        for power, prefix in enumerate(("kilo", "mega", "giga", "tera"), start=1)
        for base, names in (
            (1000, (prefix[0], f"{prefix[0]}b", f"{prefix}byte", f"{prefix}bytes")),
            (1024, (f"{prefix[0]}i", f"{prefix[0]}ib")),
        )
        for name in names
    },
}
_SIZE: Final = re.compile(rf"({NUMBER})[ .]?([a-z]*)")
_DATE_FORMATS: Final = {4: ("%Y",), 6: ("%Y%m", "%y%m%d"), 8: ("%Y%m%d", "%d%m%Y", "%m%d%Y")}
"""The date formats that consist only of digits, by the number of digits."""


def ambiguity(value: object, *, max_days: int = LONGEST // _DAY) -> str | None:
    """Return a sentence that explains both meanings of an ambiguous duration, or None if it is not ambiguous.

    `"6M"` gives `"6M" means 6 minutes (write 6m), not 6 months (write 180d)`. A number without a unit is seconds, but
    may be meant as a date (`20260701`) or, if it is at most `max_days`, as days.
    """
    text = trimmed(value)
    match = re.fullmatch(rf"({NUMBER}) ?(M?)", text)
    if match is None:
        return None
    number = parse_number(match[1])
    if not number:
        return None

    def reading(unit: str, spelling: str) -> str:
        noun = unit if number == 1 else f"{unit}s"
        return f"{number:,f} {noun} (write {spelling})"

    if match[2]:
        return f'"{text}" means {reading("minute", f"{number:f}m")}, not {reading("month", f"{number * 30:f}d")}'
    if date := _parse_compact_date(text):
        alternative = f"a date (write {date:%Y-%m-%d})"
    elif number <= max_days:
        alternative = reading("day", f"{number:f}d")
    else:
        return None
    return f'"{text}" means {reading("second", f"{number:f}s")}, not {alternative}'


def parse_size(value: object) -> int:
    """Parse bytes from `"256KiB"`, `"4Mi"`, `"1.5 MB"` or a number of bytes. A fraction of a larger unit is rounded.

    Raises:
        ValueError: not a whole number of bytes between 1 and `LARGEST`; the text says what was expected.
    """
    match = _SIZE.fullmatch(trimmed(value).lower())
    if match is None or match[2] not in _BYTES_PER_UNIT:
        raise ValueError('a size such as "256KiB", "4MiB", "1MB" or a number of bytes')
    unit = _BYTES_PER_UNIT[match[2]]
    size = parse_number(match[1]) * unit
    if not 1 <= size <= LARGEST or (unit == 1 and size % 1 != 0):
        raise ValueError(f"a size of 1 to {LARGEST} whole bytes")
    return round(size)


def format_duration(seconds: float) -> str:
    """Format seconds exactly, in the largest unit that gives a whole number: 600.0 is `"10m"`.

    `parse_duration` reads it back.
    """
    return _format_exact(Decimal(repr(seconds)), ("d", "h", "m", "s", "ms"), SECONDS_PER_UNIT, fallback_unit="s")


def format_size(size: int) -> str:
    """Format bytes exactly, in the largest unit that gives a whole number, binary units first: 4194304 is `"4MiB"`.

    `parse_size` reads it back.
    """
    return _format_exact(Decimal(size), ("GiB", "MiB", "KiB", "GB", "MB", "KB"), _BYTES_PER_UNIT, fallback_unit="B")


def about_duration(seconds: float) -> str:
    """Format a rounded duration: 5400.0 is `"90 min"`."""
    for name, length in (("days", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {name}"
    return f"{seconds:.0f} s"


def about_size(size: int) -> str:
    """Format a rounded size: 1572864 is `"1.5 MiB"`."""
    for name in ("GiB", "MiB", "KiB"):
        if size >= _BYTES_PER_UNIT[name.lower()]:
            return f"{size / _BYTES_PER_UNIT[name.lower()]:.1f} {name}"
    return f"{size} bytes"


def _parse_compact_date(text: str) -> datetime | None:
    """Parse digits as a date, or return None. A date of under eight digits must be within ten years of today."""
    this_year = datetime.now(UTC).year
    years = range(1970, 2100) if len(text) == 8 else range(this_year - 10, this_year + 11)
    for date_format in _DATE_FORMATS.get(len(text), ()):
        try:
            date = datetime.strptime(text, date_format).replace(tzinfo=UTC)
        except ValueError:
            continue
        if date.year in years:
            return date
    return None


def _format_exact(amount: Decimal, names: tuple[str, ...], units: Mapping[str, Decimal], fallback_unit: str) -> str:
    for name in names:
        if amount % units[name.lower()] == 0:
            return f"{amount / units[name.lower()]:.0f}{name}"
    return f"{amount:f}{fallback_unit}"


Seconds = Annotated[float, BeforeValidator(parse_duration), PlainSerializer(format_duration)]
"""The type of an option that is a duration."""

Size = Annotated[int, BeforeValidator(parse_size), PlainSerializer(format_size)]
"""The type of an option that is a number of bytes."""
