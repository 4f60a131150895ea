"""Cron expressions and time zones as people write them, and the ticks that they stand for.

cronsim parses and steps, with the rules of Debian's cron for daylight saving time. croniter would give a daily job two
ticks on the night on which an hour is repeated. A `ValueError` describes the expected value.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import cache
from typing import Final
from zoneinfo import ZoneInfo, available_timezones

from cronsim import CronSim, CronSimError

from relay.config.key_paths import same_word

SECOND: Final = timedelta(seconds=1)

_SHORTHANDS: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_NAMES: Final = (
    *("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"),
    *("january", "february", "march", "april", "may", "june", "july", "august"),
    *("september", "october", "november", "december"),
)
_FIELDS: Final = (
    ("a second from 0 to 59", 60),
    ("a minute from 0 to 59", 60),
    ("an hour from 0 to 23", 24),
    ("a day of the month from 1 to 31, or L", 31),
    ("a month from 1 to 12, or JAN to DEC", 12),
    ("a day of the week from 0 to 7, or MON to SUN", 7),
)
"""The values of each field, and its largest step."""
_ANY_TIME: Final = datetime(2000, 1, 1, tzinfo=UTC)


class Timetable:
    """The ticks of a cron expression in a time zone. All times are in UTC.

    Raises:
        ValueError: the expression or the zone is invalid.
    """

    def __init__(self, cron: str, timezone: str) -> None:
        self.zone = ZoneInfo(zone_name(timezone))
        fields = expression(cron).split()
        # cronsim applies its rules for daylight saving time only to five fields, so the seconds are added here.
        self._minutes = " ".join(fields[-5:])
        self._seconds = sorted(CronSim(" ".join(fields), _ANY_TIME).seconds)

    def after(self, moment: datetime) -> Iterator[datetime]:
        """Yield the ticks that are later than `moment`, in order."""
        start = moment.replace(second=0, microsecond=0) - SECOND
        for minute in CronSim(self._minutes, start.astimezone(self.zone)):
            for second in self._seconds:
                # In a repeated hour, cronsim also gives times of the first pass.
                if (tick := minute.astimezone(UTC) + second * SECOND) > moment:
                    yield (moment := tick)

    def latest(self, tick: datetime, until: datetime) -> datetime:
        """Return the last tick from `tick` to `until`. It bisects, because there may be millions."""
        while next(self.after(tick)) <= until:
            middle = tick + (until - tick) / 2
            found = next(self.after(middle))
            tick, until = (found, until) if found <= until else (tick, middle)
        return tick


def expression(written: str) -> str:
    """Return a cron expression in the form that cronsim reads: five fields, or six with the seconds first."""
    text = re.sub(r"\s*,\s*", ",", written.strip().lower())
    fields = re.sub("[a-z]{4,}", _short_name, _SHORTHANDS.get(text, text)).upper().split()
    if len(fields) not in (5, 6) or text.startswith("@") != (text in _SHORTHANDS):
        raise ValueError(
            "five fields (minute, hour, day of the month, month, day of the week), six with the second first, "
            f"or one of {', '.join(_SHORTHANDS)}"
        )
    # Some libraries have the second or the year last, and Quartz counts the days from Sunday = 1.
    if len(fields) == 6 and re.search(r"(?<!#)\d", fields[-1]):
        raise ValueError("the second as the first of six fields, and the day of the week as the last, by name (MON)")
    for index in (-3, -1):
        fields[index] = "*" if fields[index] == "?" else fields[index]
    fields[-1] = re.sub(r"(?<!SUN)-SUN", "-7", fields[-1])
    for index in range(-len(fields), 0):
        _check_field(fields, index)
    try:
        next(CronSim(" ".join(fields), _ANY_TIME))
    except (CronSimError, StopIteration):
        raise ValueError("a date that exists: these days never come in these months") from None
    return " ".join(fields)


def _short_name(word: re.Match[str]) -> str:
    return word[0][:3] if any(name.startswith(word[0]) for name in _NAMES) else word[0]


def _check_field(fields: list[str], index: int) -> None:
    """Check one field by itself, so that the error names it. `index` counts from the end."""
    values, largest_step = _FIELDS[index]
    place = f"in field {len(fields) + index + 1} of {len(fields)}"
    alone = ["*"] * 6
    alone[index] = fields[index]
    try:
        CronSim(" ".join(alone), _ANY_TIME)
    except (CronSimError, ValueError):
        raise ValueError(f"{values} {place}, or *, a list, a rising range or a step of these") from None
    # Cron would take */90 for "every hour".
    if any(int(step) > largest_step for step in re.findall(r"/(\d+)", fields[index])):
        raise ValueError(f"a step of at most {largest_step} {place}")


def zone_name(written: str) -> str:
    """Return the IANA name of a time zone that is written in any case."""
    if name := written if written in _zones() else same_word(written, _zones()):
        return name
    from difflib import get_close_matches

    cities = {zone.rpartition("/")[2].lower(): zone for zone in sorted(_zones()) if re.fullmatch(r"\D+/\D+", zone)}
    near = get_close_matches(written.rpartition("/")[2].lower(), cities, n=1, cutoff=0.8)
    raise ValueError(f'the IANA name of a time zone, such as "{cities[near[0]] if near else "Europe/Berlin"}"')


@cache
def _zones() -> frozenset[str]:
    # "localtime" is another zone on each host.
    return frozenset(available_timezones() - {"localtime"})
