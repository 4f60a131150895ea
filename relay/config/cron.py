"""Parses cron expressions, and computes their scheduled times (ticks).

The module uses cronsim, which follows Debian's cron for daylight saving time. croniter would run a daily job twice on
the night when an hour repeats. The text of each `ValueError` describes the expected value.
"""

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Final

from cronsim import CronSim, CronSimError

from relay.config.cron_spellings import DAYS, split_zone, translated
from relay.config.zones import zone, zone_name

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
_SHIFTS: Final = tuple(timedelta(minutes=minutes) for minutes in (30, 60, 120))
"""The amounts by which two versions of a zone's rules usually differ."""
_ANY_TIME: Final = datetime(2000, 1, 1, tzinfo=UTC)


class Timetable:
    """The ticks of a cron expression in a time zone. All times are in UTC.

    Raises:
        ValueError: the expression or the zone is invalid.
    """

    def __init__(self, cron: str, timezone: str) -> None:
        self.zone = zone(zone_name(timezone))
        fields = expression(cron).split()
        # cronsim applies its rules for daylight saving time only to five fields, so the seconds are added here.
        self._minutes = " ".join(fields[-5:])
        parsed = CronSim(" ".join(fields), _ANY_TIME)
        self._seconds = sorted(parsed.seconds)
        self._is_hourly = len(parsed.hours) == 24

    def after(self, moment: datetime) -> Iterator[datetime]:
        """Yield the ticks that are later than `moment`, in order."""
        start = moment.replace(second=0, microsecond=0) - SECOND
        for minute in CronSim(self._minutes, start.astimezone(self.zone)):
            for second in self._seconds:
                # When the clocks go back, cronsim also yields times from the hour's first pass, which may be in the
                # past.
                tick = minute.astimezone(UTC) + second * SECOND
                if tick > moment:
                    moment = tick
                    yield tick

    def next_after(self, moment: datetime) -> datetime:
        """Return the first tick that is later than `moment`. Raises `ValueError` if there is none."""
        for tick in self.after(moment):
            return tick
        raise ValueError("times that exist in the time zone: its change to summer time skips these")

    def local(self, tick: datetime) -> str:
        """Return a tick's time in the zone, in ISO 8601."""
        return tick.astimezone(self.zone).isoformat()

    def own_time(self, tick: datetime, local: str | None) -> datetime:
        """Convert a tick to this host's time zone rules. The host that planned the tick may have had other tzdata.

        `local` is the tick's local time on that host. If it is unknown, a nearby tick of this timetable is used.
        """
        if self._is_hourly:
            return tick
        if local is not None:
            if local == self.local(tick):
                return tick
            return datetime.fromisoformat(local).replace(tzinfo=self.zone).astimezone(UTC)
        if not self._is_tick(tick):
            for shift in _SHIFTS:
                if self._is_tick(tick - shift):
                    break
                if self._is_tick(tick + shift):
                    return tick + shift
        return tick

    def _is_tick(self, moment: datetime) -> bool:
        return self.next_after(moment - SECOND) == moment

    def latest(self, tick: datetime, until: datetime) -> datetime:
        """Return the last tick from `tick` to `until`, by binary search, because there may be millions of ticks."""
        while self.next_after(tick) <= until:
            middle = tick + (until - tick) / 2
            next_tick = self.next_after(middle)
            if next_tick <= until:
                tick = next_tick
            else:
                until = middle
        return tick


def expression(cron: str) -> str:
    """Return a cron expression in the form that cronsim reads: five fields, or six with the seconds first."""
    if (inline_zone := split_zone(cron)[1]) is not None:
        raise ValueError(f'one time zone, but this has "{zone_name(inline_zone)}" and a second zone is also given')
    text = re.sub(" ?, ?", ",", " ".join(cron.lower().split()))
    text = translated(re.sub("[a-z]{4,}", _short_name, _SHORTHANDS.get(text, text)))
    fields = text.upper().split()
    if len(fields) not in (5, 6) or re.match("[@a-z]", text):
        raise ValueError(
            'five fields, as in "30 2 * * MON-FRI" (minute, hour, day of the month, month, day of the week), '
            "six with the second first, "
            f"or one of {', '.join(_SHORTHANDS)}"
        )
    # A number in the last of six fields is ambiguous: some libraries put the second or the year there, and Quartz
    # counts weekdays from Sunday = 1.
    if len(fields) == 6 and re.search(r"(?<!#)\d", fields[-1]):
        raise ValueError("the second as the first of six fields, and the day of the week as the last, by name (MON)")
    for index in (-3, -1):
        if fields[index] == "?":
            fields[index] = "*"
    fields[-1] = re.sub(r"(?<!SUN)-SUN", "-7", fields[-1])
    for index in range(-len(fields), 0):
        _check_field(fields, index)
    try:
        parsed = CronSim(" ".join(fields), _ANY_TIME)
        next(parsed)
    except CronSimError, StopIteration:
        raise ValueError("a date that exists: these days never occur in these months") from None
    if len(fields) == 6 and "-7" in fields[-1]:  # The result is parsed again, and six fields require day names.
        days = (day if isinstance(day, tuple) else (day, 0) for day in parsed.weekdays)
        fields[-1] = ",".join(
            DAYS[day % 7] + (f"#{occurrence}" if occurrence else "") for day, occurrence in sorted(days)
        )
    return " ".join(fields)


def _short_name(word: re.Match[str]) -> str:
    """Shorten a day or month name to three letters. A plural keeps its s, so it is valid only in an English phrase."""
    if word[0].endswith("days") and word[0][:-1] in _NAMES:
        return f"{word[0][:3]}s"
    return word[0][:3] if any(name.startswith(word[0]) for name in _NAMES) else word[0]


def _check_field(fields: list[str], index: int) -> None:
    """Check one field by itself, so that the error names it. `index` counts from the end."""
    values, largest_step = _FIELDS[index]
    position = f"in field {len(fields) + index + 1} of {len(fields)}"
    test_fields = ["*"] * 6
    test_fields[index] = fields[index]
    try:
        CronSim(" ".join(test_fields), _ANY_TIME)
    except CronSimError, ValueError:
        raise ValueError(f"{values} {position}, or *, a list, a rising range or a step of these") from None
    # Cron would take */90 for "every hour".
    if any(int(step) > largest_step for step in re.findall(r"/(\d+)", fields[index])):
        raise ValueError(f"a step of at most {largest_step} {position}")
