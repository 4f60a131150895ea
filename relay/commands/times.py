"""Points in time as people write them: `2h`, `3 min ago`, `now`, `2026-12-01`, `2026-12-01 14:00 Europe/Berlin`."""

import re
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from email.utils import parsedate_to_datetime
from typing import Final
from zoneinfo import ZoneInfo

from sinks.quantities import parse_duration

DAY_NAMES: Final = {"yesterday": -1, "today": 0, "tomorrow": 1}
"""The named days, with their offsets from today in days."""

_EXAMPLE: Final = "2026-01-31T12:00:00Z"
_MAX_CHARACTERS: Final = 1_000
_PAST: Final = re.compile(r"(?:now ?)?- ?(.+)|(.+) ago", re.IGNORECASE)
_FUTURE: Final = re.compile(r"(?:(?:now ?)?\+ ?|in )(.+)|(.+) from now", re.IGNORECASE)
_ZONED: Final = re.compile(r"(.*[0-9]) ?(z|utc|gmt|[a-z_]+/[a-z_/-]+)", re.IGNORECASE)
_TIME_OF_DAY: Final = re.compile(r"[0-9]{1,2}:[0-9]{2}(?::[0-9.]+)?")


def parse_time(text: str, *, future: bool) -> timedelta | datetime:
    """Parse a duration relative to now, or a time with its zone. A date alone means 00:00 UTC.

    A duration stays a `timedelta`, because it must be applied to the database's clock and not to this machine's.

    Args:
        future: True if a duration counts forwards from now, False if backwards.

    Raises:
        ValueError: `text` is neither, or is ambiguous; the message says what was expected.
    """
    text = " ".join(text.split()) if len(text) <= _MAX_CHARACTERS else ""
    if text.lower() == "now":
        return timedelta(0)
    if text.lower() in DAY_NAMES:
        return datetime.combine(datetime.now(UTC).date() + timedelta(days=DAY_NAMES[text.lower()]), time(), UTC)
    if _TIME_OF_DAY.fullmatch(text):
        raise ValueError("a time of day with its zone, such as 14:30Z, or a duration with units, such as 14h30m")
    opposite_pattern = _PAST if future else _FUTURE
    if opposite_pattern.fullmatch(text):
        raise ValueError("a time in the future, such as 2h" if future else "a time in the past, such as 2h")
    relative_pattern = _FUTURE if future else _PAST
    relative = relative_pattern.fullmatch(text)
    duration = (relative[1] or relative[2]) if relative else text
    try:
        return timedelta(seconds=parse_duration(duration))
    except ValueError as duration_error:
        moment = _parse_absolute(text, future)
        if moment is None:
            unix = f" or, for Unix time, @{text}" if re.fullmatch(r"[0-9]{10}", text) else ""
            raise ValueError(f"{duration_error}, or a time such as {_EXAMPLE}{unix}") from None
    if moment.tzinfo is None:
        raise ValueError("a time with its zone, such as 2026-01-31T12:00:00+02:00")
    return moment


def _parse_absolute(text: str, future: bool) -> datetime | None:
    """Parse an absolute time, or return None if `text` is not one. The result is naive if `text` has no zone."""
    if re.fullmatch(r"@[0-9]{1,10}(\.[0-9]+)?", text):
        return datetime.fromtimestamp(float(text[1:]), UTC)
    if re.fullmatch(r"[0-9]{4}/[0-9]{2}/[0-9]{2}.*", text):
        text = text.replace("/", "-", 2)
    zoned = _ZONED.fullmatch(text)
    local = zoned[1] if zoned else text
    zone = _zone(zoned[2]) if zoned else None
    if zone and _TIME_OF_DAY.fullmatch(local):
        return _today_at(local, zone, future)
    # A date without separators has eight digits. Python would read any further digits as a time of day.
    if local.isdecimal() and len(local) != 8:
        return None
    with suppress(ValueError):
        return datetime.combine(date.fromisoformat(local), time(), zone or UTC)
    try:
        moment = datetime.fromisoformat(re.sub(r" (?=[+-][0-9:]+$)", "", local))
    except ValueError:
        return _rfc_5322(text)
    return _in_zone(moment, zone) if zone and moment.tzinfo is None else moment


def _zone(name: str) -> tzinfo:
    try:
        return ZoneInfo(name) if "/" in name else UTC
    except LookupError, ValueError, OSError:
        raise ValueError("a time zone that this machine knows, such as UTC or Europe/Berlin") from None


def _in_zone(local: datetime, zone: tzinfo) -> datetime:
    first, second = (local.replace(tzinfo=zone, fold=fold) for fold in (0, 1))
    if first.utcoffset() != second.utcoffset():
        raise ValueError(f"{first.isoformat()} or {second.isoformat()}, as the clocks change at that time")
    return first


def _today_at(clock: str, zone: tzinfo, future: bool) -> datetime | None:
    now = datetime.now(zone)
    try:
        local = datetime.combine(now.date(), time.fromisoformat(clock if clock[1] != ":" else f"0{clock}"))
    except ValueError:
        return None
    moment = _in_zone(local, zone)
    is_future = moment > now
    if is_future != future:
        other_day = moment + timedelta(days=1 if future else -1)
        raise ValueError(f"a date as well: {moment.isoformat()} (today) or {other_day.isoformat()}")
    return moment


def _rfc_5322(text: str) -> datetime | None:
    """Parse the form of HTTP headers and of `date -u`. Abbreviations such as CST name several zones, and give None."""
    if re.search(r" [0-9]{4}\b", text) and re.search(r" (UTC|GMT|[+-][0-9]{4})( [0-9]{4})?$", text):
        with suppress(ValueError, OverflowError):
            am_pm = re.search(r" ([AP])M ", text)
            if am_pm is None:
                return parsedate_to_datetime(text)
            time = parsedate_to_datetime(text.replace(am_pm[0], " "))
            hour = time.hour % 12
            if am_pm[1] == "P":
                hour += 12
            return time.replace(hour=hour)
    return None
