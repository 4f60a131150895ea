"""Parses durations. The `@job` decorator needs this module, so it imports only the standard library."""

import re
from datetime import timedelta
from decimal import Decimal
from typing import Final

LONGEST: Final = 3_650 * 86_400
"""The longest duration that an option may have, in seconds: ten years.

A longer one is probably a typo, and a much longer one overflows PostgreSQL's timestamps.
"""

NUMBER: Final = r"(?:[1-9][0-9]{0,2}(?:[,_][0-9]{3})+|[0-9]+)(?:\.[0-9]+)?|\.[0-9]+"
"""A regular expression for a number without a sign. A comma separates thousands: `1,500`, but never `1,5`."""

_MAX_CHARACTERS: Final = 1_000
_MINUTE = 60
_HOUR = 3_600
DAY = 86_400
_YEAR = 365 * 86_400
SECONDS_PER_UNIT: Final = {
    name: Decimal(seconds)
    for seconds, names in {
        "0.000001": "us µs μs usec microsecond microseconds",
        "0.001": "ms msec msecs millis millisecond milliseconds",
        "1": "s sec secs second seconds",
        f"{_MINUTE}": "m min mins minute minutes",
        f"{_HOUR}": "h hr hrs hour hours",
        f"{DAY}": "d day days",
        f"{7 * DAY}": "w wk wks week weeks",
        f"{_YEAR}": "y yr yrs year years",
    }.items()
    for name in names.split()
}
_BARE_NUMBER: Final = re.compile(NUMBER)
# A dot before the unit is allowed for Ruby's syntax: `7.days`.
_TERM: Final = re.compile(rf"({NUMBER})[ .]?([^\W\d_]+),? ?(?:and )?")
_CLOCK: Final = re.compile(r"([0-9]+):([0-5][0-9]):([0-5][0-9](?:\.[0-9]+)?)")
_MONTHS: Final = re.compile(r"[0-9][ .]?mo(?:s|ns?|nths?)?(?![a-z])|y(?:rs?|ears?)? ?[0-9]+ ?m(?![a-z])|^p[0-9y]+m")


def parse_number(text: str) -> Decimal:
    """Parse a text that matches `NUMBER`."""
    return Decimal(text.replace(",", ""))


def parse_duration(value: object) -> float:
    """Parse seconds from `"500ms"`, `"90 min"`, `"1h30m"`, `"7 days"`, `"PT1H"`, `"1:30:00"` or a number of seconds.

    Raises:
        ValueError: not a duration, negative, or longer than ten years; the text says what was expected.
    """
    text = trimmed(value).lower()
    if _MONTHS.search(text):
        raise ValueError('a duration without months, whose length varies: write days, such as "30d"')
    seconds: Decimal | None
    if _BARE_NUMBER.fullmatch(text):
        seconds = parse_number(text)
    elif text.startswith("p"):
        seconds = _parse_iso_8601(text)
    else:
        seconds = _sum_terms(text)
    if seconds is None:
        raise ValueError('a duration such as "500ms", "30s", "10m", "1h", "7d" or a number of seconds')
    if seconds > LONGEST:
        raise ValueError("a duration of at most 10 years")
    return float(seconds)


def trimmed(value: object) -> str:
    """Return a number or a string as trimmed text with collapsed whitespace. Return "" for any other value."""
    if isinstance(value, str):
        return " ".join(value.split()) if len(value) <= _MAX_CHARACTERS else ""
    is_number = isinstance(value, (int, float)) and not isinstance(value, bool)
    return format(Decimal(repr(value)), "f") if is_number else ""


def _sum_terms(text: str) -> Decimal | None:
    """Return the total seconds of terms such as `1h 30m` or `2 days, 1:30:00`, or None if the text is malformed.

    Each unit must be smaller than the previous unit.
    """
    seconds = Decimal(0)
    previous_unit = Decimal("Infinity")
    offset = 0
    while offset < len(text):
        clock = _CLOCK.fullmatch(text, offset) if previous_unit >= DAY else None
        if clock:
            return seconds + Decimal(clock[1]) * _HOUR + Decimal(clock[2]) * _MINUTE + Decimal(clock[3])
        term = _TERM.match(text, offset)
        unit = SECONDS_PER_UNIT.get(term[2]) if term else None
        if term is None or unit is None or unit >= previous_unit:
            return None
        seconds += parse_number(term[1]) * unit
        previous_unit = unit
        offset = term.end()
    return seconds if text else None


def _parse_iso_8601(text: str) -> Decimal | None:
    from pydantic import TypeAdapter

    try:
        return Decimal(repr(TypeAdapter(timedelta).validate_python(text.upper()).total_seconds()))
    except ValueError:
        return None
