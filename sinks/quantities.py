"""Durations and sizes as people write them: `"30s"` is 30.0 seconds, `"4MiB"` is 4194304 bytes.

Every form that the product prints is read back. docs/reference/input.md lists the forms.

The grammar is our own. `pytimeparse` does not read milliseconds, `durationpy` does not read `7 days`, and
`humanfriendly` does not read `1h30m`. Pydantic's `ByteSize` reads `1,5MB` as one byte.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Final

from pydantic import BeforeValidator, PlainSerializer, TypeAdapter

LONGEST: Final = 3_650 * 86_400
"""The longest duration that an option may have, in seconds: ten years.

A longer one is probably a typo, and a much longer one overflows PostgreSQL's timestamps.
"""

LARGEST: Final = 2**31 - 1
"""The largest count or size, so that every number fits PostgreSQL's `integer`."""

NUMBER: Final = r"(?:[1-9][0-9]{0,2}(?:[,_][0-9]{3})+|[0-9]+)(?:\.[0-9]+)?|\.[0-9]+"
"""A regular expression for a number without a sign. A comma separates thousands: `1,500`, but never `1,5`."""

_MAX_CHARACTERS: Final = 1_000
_MINUTE, _HOUR, _DAY, _YEAR = 60, 3_600, 86_400, 365 * 86_400
_SECONDS: Final = {
    name: Decimal(seconds)
    for seconds, names in {
        "0.000001": "us µs μs usec microsecond microseconds",
        "0.001": "ms msec msecs millis millisecond milliseconds",
        "1": "s sec secs second seconds",
        f"{_MINUTE}": "m min mins minute minutes",
        f"{_HOUR}": "h hr hrs hour hours",
        f"{_DAY}": "d day days",
        f"{7 * _DAY}": "w wk wks week weeks",
        f"{_YEAR}": "y yr yrs year years",
    }.items()
    for name in names.split()
}
_BYTES: Final = {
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
_PLAIN: Final = re.compile(NUMBER)
_SIZE: Final = re.compile(rf"({NUMBER})[ .]?([a-z]*)")
# The point before a unit is Ruby's: `7.days`.
_TERM: Final = re.compile(rf"({NUMBER})[ .]?([^\W\d_]+),? ?(?:and )?")
_CLOCK: Final = re.compile(r"([0-9]+):([0-5][0-9]):([0-5][0-9](?:\.[0-9]+)?)")
_MONTHS: Final = re.compile(r"[0-9][ .]?mo(?:s|ns?|nths?)?(?![a-z])|y(?:rs?|ears?)? ?[0-9]+ ?m(?![a-z])|^p[0-9y]+m")
_DATE_FORMATS: Final = {4: ("%Y",), 6: ("%Y%m", "%y%m%d"), 8: ("%Y%m%d", "%d%m%Y", "%m%d%Y")}
"""The ways to write a date with digits alone, by their number."""


def parse_number(text: str) -> Decimal:
    """Parse a text that matches `NUMBER`."""
    return Decimal(text.replace(",", ""))


def parse_duration(value: object) -> float:
    """Parse seconds from `"500ms"`, `"90 min"`, `"1h30m"`, `"7 days"`, `"PT1H"`, `"1:30:00"` or a number of seconds.

    Raises:
        ValueError: not a duration, negative, or longer than ten years; the text says what was expected.
    """
    text = _text(value).lower()
    if _MONTHS.search(text):
        raise ValueError('a duration without months, whose length varies: write days, such as "30d"')
    seconds = parse_number(text) if _PLAIN.fullmatch(text) else _iso_8601(text) if text[:1] == "p" else _sum(text)
    if seconds is None:
        raise ValueError('a duration such as "500ms", "30s", "10m", "1h", "7d" or a number of seconds')
    if seconds > LONGEST:
        raise ValueError("a duration of at most 10 years")
    return float(seconds)


def ambiguity(value: object, *, max_days: int = LONGEST // _DAY) -> str | None:
    """Return a sentence with both readings of a duration that people often mean differently, or None for any other.

    `"6M"` gives `"6M" means 6 minutes (write 6m), not 6 months (write 180d)`. A number without a unit is seconds, but
    may be meant as a date (`20260701`) or, if it is at most `max_days`, as days.
    """
    text = _text(value)
    found = re.fullmatch(rf"({NUMBER}) ?(M?)", text)
    if found is None or not (number := parse_number(found[1])):
        return None

    def reading(unit: str, spelling: str) -> str:
        return f"{number:,f} {unit}{'s' * (number != 1)} (write {spelling})"

    if found[2]:
        return f'"{text}" means {reading("minute", f"{number:f}m")}, not {reading("month", f"{number * 30:f}d")}'
    if date := _date(text):
        other = f"a date (write {date:%Y-%m-%d})"
    elif number <= max_days:
        other = reading("day", f"{number:f}d")
    else:
        return None
    return f'"{text}" means {reading("second", f"{number:f}s")}, not {other}'


def parse_size(value: object) -> int:
    """Parse bytes from `"256KiB"`, `"4Mi"`, `"1.5 MB"` or a number of bytes. A fraction of a larger unit is rounded.

    Raises:
        ValueError: not a whole number of bytes between 1 and `LARGEST`; the text says what was expected.
    """
    found = _SIZE.fullmatch(_text(value).lower())
    if found is None or found[2] not in _BYTES:
        raise ValueError('a size such as "256KiB", "4MiB", "1MB" or a number of bytes')
    unit = _BYTES[found[2]]
    size = parse_number(found[1]) * unit
    if not 1 <= size <= LARGEST or (unit == 1 and size % 1 != 0):
        raise ValueError(f"a size of 1 to {LARGEST} whole bytes")
    return round(size)


def format_duration(seconds: float) -> str:
    """Format seconds exactly, in the largest unit that gives a whole number: 600.0 is `"10m"`.

    `parse_duration` reads it back.
    """
    return _spell(Decimal(repr(seconds)), ("d", "h", "m", "s", "ms"), _SECONDS, smallest="s")


def format_size(size: int) -> str:
    """Format bytes exactly, in the largest unit that gives a whole number, binary units first: 4194304 is `"4MiB"`.

    `parse_size` reads it back.
    """
    return _spell(Decimal(size), ("GiB", "MiB", "KiB", "GB", "MB", "KB"), _BYTES, smallest="B")


def about_duration(seconds: float) -> str:
    """Format a rounded duration: 5400.0 is `"90 min"`."""
    for name, length in (("days", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {name}"
    return f"{seconds:.0f} s"


def about_size(size: int) -> str:
    """Format a rounded size: 1572864 is `"1.5 MiB"`."""
    for name in ("GiB", "MiB", "KiB"):
        if size >= _BYTES[name.lower()]:
            return f"{size / _BYTES[name.lower()]:.1f} {name}"
    return f"{size} bytes"


def _text(value: object) -> str:
    """Return a number or a string as trimmed text, with each run of whitespace as one space. Anything else is empty."""
    if isinstance(value, str):
        return " ".join(value.split()) if len(value) <= _MAX_CHARACTERS else ""
    return format(Decimal(repr(value)), "f") if isinstance(value, (int, float)) and not isinstance(value, bool) else ""


def _sum(text: str) -> Decimal | None:
    """Return the seconds of terms with falling units, such as `1h 30m` or `2 days, 1:30:00`. None if malformed."""
    seconds, previous, at = Decimal(0), Decimal("Infinity"), 0
    while at < len(text):
        if previous >= _DAY and (clock := _CLOCK.fullmatch(text, at)):
            return seconds + Decimal(clock[1]) * _HOUR + Decimal(clock[2]) * _MINUTE + Decimal(clock[3])
        term = _TERM.match(text, at)
        unit = _SECONDS.get(term[2]) if term else None
        if term is None or unit is None or unit >= previous:
            return None
        seconds, previous, at = seconds + parse_number(term[1]) * unit, unit, term.end()
    return seconds if text else None


def _iso_8601(text: str) -> Decimal | None:
    try:
        return Decimal(repr(TypeAdapter(timedelta).validate_python(text.upper()).total_seconds()))
    except ValueError:
        return None


def _date(text: str) -> datetime | None:
    """Return the date that the digits `text` spell, if any. With under eight digits, it must be within ten years."""
    this_year = datetime.now(UTC).year
    years = range(1970, 2100) if len(text) == 8 else range(this_year - 10, this_year + 11)
    for form in _DATE_FORMATS.get(len(text), ()):
        try:
            date = datetime.strptime(text, form).replace(tzinfo=UTC)
        except ValueError:
            continue
        if date.year in years:
            return date
    return None


def _spell(amount: Decimal, names: tuple[str, ...], units: Mapping[str, Decimal], smallest: str) -> str:
    for name in names:
        if amount % units[name.lower()] == 0:
            return f"{amount / units[name.lower()]:.0f}{name}"
    return f"{amount:f}{smallest}"


Seconds = Annotated[float, BeforeValidator(parse_duration), PlainSerializer(format_duration)]
"""The type of an option that is a duration."""

Size = Annotated[int, BeforeValidator(parse_size), PlainSerializer(format_size)]
"""The type of an option that is a number of bytes."""
